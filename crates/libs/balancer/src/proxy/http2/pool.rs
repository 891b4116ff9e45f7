//! The pool of HTTP/2 connections to one instance, and the requests on those connections.
//!
//! Each request reserves one stream of a connection. Three reference counts replace counters:
//! - `Rc<Connection>`: one for the pool, plus one for each reserved stream.
//! - `Rc<Slot>`: the users of one reservation (`Http2`), namely the response and the upload.
//! - `stall_marker`: one for the connection, plus one for each upload that is stalled.
//!
//! Invariant: no request waits for a stream. If all connections are full, another one is opened.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use hyper::body::Body as _;
use hyper::http::uri::{Authority, PathAndQuery};
use hyper::{Request, Response};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{Inflow, PacedFrames, Peer, is_too_large, list_bytes, send_body, with_limits};
use crate::limits::Limits;
use crate::proxy::connection::Interim;
use crate::proxy::head::headers::prepare_for_http2;
use crate::proxy::instance::dialer::Dialer;
use crate::proxy::instance::errors::{ConnectError, SendError};
use crate::proxy::socket::Probe;
use crate::proxy::task::spawn_boxed;
use crate::proxy::tls::instance_probe;
use crate::proxy::upload::{RequestBody, head_of};

/// An upload counts as stalled once the instance's flow control has blocked it for this long.
/// Shorter waits are normal in any large upload.
const PAUSE_MIN: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct Pool {
    open: RefCell<Vec<Rc<Connection>>>,
    /// The connection that is being opened. All requests that find no free stream wait for it.
    /// The channel holds `None` until the attempt has ended.
    opening: RefCell<Option<watch::Receiver<Option<Opened>>>>,
}

/// The result of opening a connection. It holds a `Weak`, because the pool counts a connection's
/// open streams by its strong references.
type Opened = Result<Weak<Connection>, ConnectError>;

struct Connection {
    sender: RefCell<SendRequest<Bytes>>,
    limits: Limits,
    peer: Arc<Peer>,
    /// Monitors the socket, and says when the connection should get no new requests, for example
    /// because its TLS certificate is about to expire.
    probe: Probe,
    /// The task that reads and writes the connection's frames.
    task: JoinHandle<()>,
    /// The reference count of this `Rc` shows whether an upload is stalled, because each stalled
    /// upload holds a clone. The connection then gets no new requests, since one unread upload can
    /// fill its whole flow control window.
    stall_marker: Rc<()>,
}

/// Reserves one stream on a connection, until all clones of this value are dropped.
#[derive(Clone)]
pub struct Http2(Rc<Slot>);

/// One stream's reference to its connection. The pool counts these references as streams in use.
struct Slot(Rc<Connection>);

/// The body of an instance's response.
pub struct Http2Body {
    pub inflow: Inflow,
    /// The task that sends the request's body. Dropping this handle aborts the upload.
    upload: Option<AbortOnDropHandle<()>>,
    _reservation: Http2,
}

impl Pool {
    /// Reserves a stream on an open connection, if one has capacity.
    pub fn take(&self) -> Option<Http2> {
        let open = self.open.borrow();
        let usable = open
            .iter()
            .find(|connection| connection.has_capacity() && connection.is_usable());
        usable.map(|connection| Http2(Rc::new(Slot(connection.clone()))))
    }

    /// Reserves a stream, and opens a new connection if all existing ones are full.
    ///
    /// Requests that wait at the same time all wait for the same new connection. Other requests may
    /// take all of its streams before this one gets its turn, so this function loops until it has a
    /// stream.
    ///
    /// # Errors
    /// Fails if the instance is unreachable, or does not complete the HTTP/2 handshake in time.
    pub async fn connect(
        self: Rc<Self>,
        dialer: &Dialer,
        address: &str,
    ) -> Result<Http2, ConnectError> {
        let closed = || ConnectError::NoHttp2("it has closed the connection".to_owned());
        loop {
            if let Some(reservation) = self.take() {
                return Ok(reservation);
            }
            let mut opening = self
                .opening
                .borrow_mut()
                .get_or_insert_with(|| {
                    self.clone()
                        .start_opening(dialer.clone(), address.to_owned())
                })
                .clone();
            let opened: Option<Opened> = opening
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|opened| opened.clone());
            let new_connection = match opened {
                Some(Ok(connection)) => connection,
                Some(Err(error)) => return Err(error),
                // The task that opens the connection was dropped.
                None => return Err(closed()),
            };
            // The new connection may have closed again already, and been dropped from the pool.
            let is_open = new_connection
                .upgrade()
                .is_some_and(|connection| connection.is_open());
            if !is_open {
                return Err(closed());
            }
        }
    }

    /// Removes from the pool the connections that are closed, too old for new requests, or idle.
    /// The first usable connection in the pool's list stays even if it is idle, so that the next
    /// request need not open a new one.
    ///
    /// Removing a connection does not interrupt its requests, because each request holds its own
    /// reference to the connection.
    pub fn close_unused(&self) {
        let mut is_first = true;
        self.open.borrow_mut().retain(|connection| {
            if !connection.is_usable() {
                return false;
            }
            let should_keep = is_first || connection.reserved_streams() > 0;
            is_first = false;
            should_keep
        });
    }

    /// Opens a connection in a task of its own, which adds it to the pool. Returns the channel on
    /// which the result is announced.
    fn start_opening(
        self: Rc<Self>,
        dialer: Dialer,
        address: String,
    ) -> watch::Receiver<Option<Opened>> {
        let (result_sender, opening) = watch::channel(None);
        spawn_boxed(async move {
            let opened = Connection::open(&dialer, &address).await.map(Rc::new);
            self.opening.take();
            self.open
                .borrow_mut()
                .retain(|connection| connection.is_usable());
            if let Ok(connection) = &opened {
                self.open.borrow_mut().push(connection.clone());
            }
            result_sender.send_replace(Some(opened.map(|connection| Rc::downgrade(&connection))));
        });
        opening
    }
}

impl Connection {
    /// Connects to an instance, and waits for its SETTINGS frame, which contains its stream limit.
    async fn open(dialer: &Dialer, address: &str) -> Result<Connection, ConnectError> {
        let wants_http2 = true;
        let socket = dialer.connect(address, wants_http2).await?;
        let limits = dialer.limits;
        let probe = instance_probe(&socket);
        let frames = PacedFrames::of_server(socket);
        let peer = frames.peer();
        let handshake = async {
            let mut builder = Builder::new();
            with_limits!(builder, &limits)
                .enable_push(false)
                .initial_max_send_streams(0);
            // By default, h2 closes a connection once it has reset too many streams because of
            // errors, counted over the connection's whole life. Disable that limit, because many
            // clients share this connection, and one client's errors would close it for all.
            builder.max_local_error_reset_streams(None);
            let (sender, mut connection) = builder.handshake(frames).await?;
            // Drive the connection until the instance's SETTINGS frame has arrived. The stream
            // limit starts at 0, so a higher one shows that it has. The connection's future is
            // ready only when the connection has ended, which is an error this early, even if it
            // ends cleanly.
            let settings = poll_fn(|context| match Pin::new(&mut connection).poll(context) {
                Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                Poll::Ready(Ok(())) => Poll::Ready(Err(h2::Error::from(Reason::PROTOCOL_ERROR))),
                Poll::Pending if connection.max_concurrent_send_streams() > 0 => {
                    Poll::Ready(Ok(()))
                }
                Poll::Pending => Poll::Pending,
            });
            settings.await.map(|()| (sender, connection))
        };
        let time_max = limits.handshake_timeout;
        let (sender, connection) = match timeout(time_max, handshake).await {
            Ok(Ok(opened)) => opened,
            Ok(Err(error)) => return Err(ConnectError::NoHttp2(error.to_string())),
            Err(_) => {
                return Err(ConnectError::NoHttp2(format!(
                    "no settings within {time_max:?}"
                )));
            }
        };
        // The connection's error can be ignored here, because each of its streams receives it too.
        let task = spawn_boxed(async move { drop(connection.await) });
        Ok(Connection {
            sender: sender.into(),
            limits,
            peer,
            probe,
            task,
            stall_marker: Rc::default(),
        })
    }

    /// Returns true if the connection can take another stream. It takes none while an upload is
    /// stalled, because in many servers one unread upload fills the whole connection's window.
    fn has_capacity(self: &Rc<Self>) -> bool {
        let configured_max = self.limits.streams_max() as usize;
        let streams_max = self
            .sender
            .borrow()
            .current_max_send_streams()
            .min(configured_max);
        self.reserved_streams() < streams_max && !self.has_stalled_upload()
    }

    fn reserved_streams(self: &Rc<Self>) -> usize {
        // Each stream holds one reference to the connection, and the pool holds one more.
        Rc::strong_count(self) - 1
    }

    fn has_stalled_upload(&self) -> bool {
        Rc::strong_count(&self.stall_marker) > 1
    }

    /// Returns true if new requests may use this connection.
    fn is_usable(&self) -> bool {
        self.is_open() && !self.probe.is_retired()
    }

    /// Returns false once the connection has closed, or the instance has sent GOAWAY.
    fn is_open(&self) -> bool {
        let ready = self
            .sender
            .borrow_mut()
            .poll_ready(&mut Context::from_waker(Waker::noop()));
        !self.task.is_finished() && matches!(ready, Poll::Ready(Ok(())))
    }
}

impl Http2 {
    fn connection(&self) -> &Connection {
        let Slot(connection) = &*self.0;
        connection
    }

    /// Sends a request, and waits for the head of the response.
    ///
    /// # Errors
    /// Fails if the request cannot be sent, or no valid response head arrives.
    pub async fn send(
        self,
        request: &Request<RequestBody>,
        interim: &Interim<'_>,
    ) -> Result<Response<Http2Body>, SendError> {
        let connection = self.connection();
        let body = request.body();
        if !connection.is_open() {
            return Err(SendError::NotSent);
        }
        let mut head = head_of(request);
        prepare_for_http2(head.headers_mut());
        let head_bytes = list_bytes(head.headers()) + pseudo_header_bytes(&head);
        if !connection.peer.accepts(head_bytes) {
            return Err(SendError::TooLarge);
        }

        // The sender is cloned, because each `SendRequest` can have only one pending request.
        let sent = connection
            .sender
            .borrow()
            .clone()
            .send_request(head, body.is_end_stream());
        let (response, request_stream) = sent.map_err(|error| SendError::Client(error.into()))?;
        let upload = if body.is_end_stream() {
            drop(request_stream);
            None
        } else {
            let task = spawn_local(self.clone().upload(request_stream, body.clone()));
            Some(AbortOnDropHandle::new(task))
        };

        let (head, response_stream) = final_head(response, interim)
            .await
            .map_err(|error| send_error(error, &connection.peer))?
            .into_parts();
        let header_bytes_max = connection.limits.max_header_bytes;
        if is_too_large(&head.headers, header_bytes_max) {
            return Err(SendError::Reset(
                "its head is longer than max_header_bytes".into(),
            ));
        }
        let inflow = Inflow::new(response_stream, &head.headers, header_bytes_max);
        Ok(Response::from_parts(
            head,
            Http2Body {
                inflow,
                upload,
                _reservation: self,
            },
        ))
    }

    async fn upload(self, mut stream: SendStream<Bytes>, mut body: RequestBody) {
        let on_pause = async || {
            sleep(PAUSE_MIN).await;
            // The upload has stalled. Holding a clone of `stall_marker` keeps new requests off this
            // connection. `send_body` drops this future, and the clone, when the upload resumes or
            // ends.
            let _stalled = self.connection().stall_marker.clone();
            pending::<()>().await;
        };
        send_body(&mut stream, &self.connection().peer, &mut body, on_pause).await;
    }
}

impl Http2Body {
    /// Lets the upload of the request continue in the background after the response has ended.
    pub fn continue_upload(self) {
        if let Some(upload) = self.upload {
            upload.detach();
        }
    }
}

/// Returns how much a request's pseudo-headers add to the size of its header list.
fn pseudo_header_bytes(head: &Request<()>) -> usize {
    /// What each field adds to the size of a header list, besides its name and value.
    ///
    /// Source: RFC 9113, section 6.5.2.
    const FIELD_OVERHEAD_BYTES: usize = 32;
    let uri = head.uri();
    let fields = [
        (":method", Some(head.method().as_str())),
        (":scheme", uri.scheme_str()),
        (":authority", uri.authority().map(Authority::as_str)),
        (":path", uri.path_and_query().map(PathAndQuery::as_str)),
    ];
    fields
        .iter()
        .map(|(name, value)| name.len() + value.map_or(0, str::len) + FIELD_OVERHEAD_BYTES)
        .sum()
}

/// Passes any informational (1xx) responses on to the client, and returns the final response.
async fn final_head(
    mut response: ResponseFuture,
    interim: &Interim<'_>,
) -> Result<Response<RecvStream>, h2::Error> {
    while let Some(head) = poll_fn(|context| response.poll_informational(context)).await {
        let (head, ()) = head?.into_parts();
        interim.pass_on(head.status, head.headers);
    }
    response.await
}

/// Classifies an h2 error by what it says about whether the instance has processed the request.
///
/// Source: RFC 9113, section 8.7.
fn send_error(error: h2::Error, peer: &Peer) -> SendError {
    if !error.is_reset() {
        let is_remote_go_away = error.is_remote() && error.is_go_away();
        if !is_remote_go_away {
            return SendError::Broken(error.into());
        }
        // `GoneAway` is retried on the same instance without a limit. So report `Refused` if the
        // instance has accepted no stream at all, or those retries would not end.
        if peer.has_refused_all() {
            return SendError::Refused(error.into());
        }
        return SendError::GoneAway(error.into());
    }
    if error.is_remote() {
        return match error.reason() {
            Some(Reason::REFUSED_STREAM) => SendError::Refused(error.into()),
            Some(Reason::CANCEL) => SendError::Cancelled(error.into()),
            _ => SendError::Reset(error.into()),
        };
    }
    // The reset is local: h2 has rejected the response, or the upload has failed.
    if error.is_library() {
        SendError::Invalid(error.into())
    } else {
        SendError::Client("the client sent an incomplete or invalid body".into())
    }
}
