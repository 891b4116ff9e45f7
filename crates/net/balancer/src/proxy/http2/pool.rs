//! The connections with HTTP/2 to one instance, and the requests on them.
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

#[derive(Default)]
pub struct Pool {
    open: RefCell<Vec<Rc<Connection>>>,
    /// All requests that find no room wait for the same new connection.
    opening: RefCell<Option<watch::Receiver<Option<Opened>>>>,
}

type Opened = Result<Weak<Connection>, ConnectError>;

struct Connection {
    sender: RefCell<SendRequest<Bytes>>,
    limits: Limits,
    peer: Arc<Peer>,
    probe: Probe,
    task: JoinHandle<()>,
    /// Each upload that its instance does not read has a copy.
    paused: Rc<()>,
}

/// The room for one stream on a connection, until all copies are dropped.
#[derive(Clone)]
pub struct Http2(Rc<Slot>);

/// Each counts as one reference to its connection.
struct Slot(Rc<Connection>);

/// The body of an instance's response.
pub struct Http2Body {
    pub inflow: Inflow,
    /// Sends the body of the request, until this is dropped.
    upload: Option<AbortOnDropHandle<()>>,
    _stream: Http2,
}

impl Pool {
    /// Room on an open connection.
    pub fn take(&self) -> Option<Http2> {
        let open = self.open.borrow();
        let usable = open
            .iter()
            .find(|connection| connection.has_room() && connection.is_usable());
        usable.map(|connection| Http2(Rc::new(Slot(connection.clone()))))
    }

    /// Room on any connection, or on a new one.
    ///
    /// # Errors
    /// If the instance accepts none, or does not begin with HTTP/2 in time.
    pub async fn connect(
        self: Rc<Self>,
        dialer: &Dialer,
        address: &str,
    ) -> Result<Http2, ConnectError> {
        let closed = || ConnectError::NoHttp2("it has closed the connection".to_owned());
        loop {
            if let Some(stream) = self.take() {
                return Ok(stream);
            }
            let start = || {
                self.clone()
                    .start_opening(dialer.clone(), address.to_owned())
            };
            let mut opening = self.opening.borrow_mut().get_or_insert_with(start).clone();
            let opened = opening
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|it| it.clone());
            let connection = opened.ok_or_else(closed)??.upgrade();
            connection
                .filter(|connection| connection.is_open())
                .ok_or_else(closed)?;
        }
    }

    /// Drops those that have ended or are retired, and idle ones other than the first. Open
    /// requests keep their connection.
    pub fn close_unused(&self) {
        let mut is_first = true;
        self.open.borrow_mut().retain(|connection| {
            connection.is_usable()
                && (std::mem::take(&mut is_first) || Rc::strong_count(connection) > 1)
        });
    }

    fn start_opening(
        self: Rc<Self>,
        dialer: Dialer,
        address: String,
    ) -> watch::Receiver<Option<Opened>> {
        let (result, opening) = watch::channel(None);
        spawn_boxed(async move {
            let opened = Connection::open(&dialer, &address).await.map(Rc::new);
            self.opening.take();
            self.open
                .borrow_mut()
                .retain(|connection| connection.is_usable());
            self.open.borrow_mut().extend(opened.iter().cloned());
            result.send_replace(Some(opened.map(|connection| Rc::downgrade(&connection))));
        });
        opening
    }
}

impl Connection {
    /// Waits for the instance's settings, which have its limit of streams.
    async fn open(dialer: &Dialer, address: &str) -> Result<Connection, ConnectError> {
        let stream = dialer.connect(address, true).await?;
        let limits = dialer.limits;
        let probe = instance_probe(&stream);
        let frames = PacedFrames::of_server(stream);
        let peer = frames.peer();
        let handshake = async {
            let mut builder = Builder::new();
            with_limits!(builder, &limits)
                .enable_push(false)
                .initial_max_send_streams(0);
            // The limit counts for a connection's whole life, whichever client has caused an error.
            builder.max_local_error_reset_streams(None);
            let (sender, mut connection) = builder.handshake(frames).await?;
            let settings = poll_fn(|context| match Pin::new(&mut connection).poll(context) {
                Poll::Ready(ended) => Poll::Ready(ended.and(Err(Reason::PROTOCOL_ERROR.into()))),
                Poll::Pending if connection.max_concurrent_send_streams() > 0 => {
                    Poll::Ready(Ok(()))
                }
                Poll::Pending => Poll::Pending,
            });
            settings.await.map(|()| (sender, connection))
        };
        let time = limits.handshake_timeout;
        let (sender, connection) = match timeout(time, handshake).await {
            Ok(Ok(opened)) => opened,
            Ok(Err(error)) => return Err(ConnectError::NoHttp2(error.to_string())),
            Err(_) => {
                return Err(ConnectError::NoHttp2(format!(
                    "no settings within {time:?}"
                )));
            }
        };
        // Each stream gets the error.
        let task = spawn_boxed(async move { drop(connection.await) });
        Ok(Connection {
            sender: sender.into(),
            limits,
            peer,
            probe,
            task,
            paused: Rc::default(),
        })
    }

    /// In many servers, one unread upload fills the window of the whole connection.
    fn has_room(self: &Rc<Self>) -> bool {
        let own_max = self.limits.streams_max() as usize;
        let most = self.sender.borrow().current_max_send_streams().min(own_max);
        // One reference is the pool's.
        Rc::strong_count(self) <= most && Rc::strong_count(&self.paused) == 1
    }

    /// True if new requests may take it.
    fn is_usable(&self) -> bool {
        self.is_open() && !self.probe.is_retired()
    }

    /// False after GOAWAY.
    fn is_open(&self) -> bool {
        let ready = self
            .sender
            .borrow_mut()
            .poll_ready(&mut Context::from_waker(Waker::noop()));
        !self.task.is_finished() && matches!(ready, Poll::Ready(Ok(())))
    }
}

impl Http2 {
    /// Sends a request, and waits for the head of the response.
    ///
    /// # Errors
    /// If there is none.
    pub async fn send(
        self,
        request: &Request<RequestBody>,
        interim: &Interim<'_>,
    ) -> Result<Response<Http2Body>, SendError> {
        let connection = &self.0.0;
        let body = request.body();
        if !connection.is_open() {
            return Err(SendError::NotSent);
        }
        let mut head = head_of(request);
        prepare_for_http2(head.headers_mut());
        if !connection
            .peer
            .accepts(list_bytes(head.headers()) + target_bytes(&head))
        {
            return Err(SendError::TooLarge);
        }
        // A sender of its own, since each can have only one request that is not yet under way.
        let sent = connection
            .sender
            .borrow()
            .clone()
            .send_request(head, body.is_end_stream());
        let (response, stream) = sent.map_err(|error| SendError::Client(error.into()))?;
        let upload = (!body.is_end_stream()).then(|| self.clone().upload(stream, body.clone()));
        let upload = upload.map(spawn_local).map(AbortOnDropHandle::new);
        let (head, stream) = final_head(response, interim)
            .await
            .map_err(|error| send_error(error, &connection.peer))?
            .into_parts();
        let header_bytes_max = connection.limits.max_header_bytes;
        if is_too_large(&head.headers, header_bytes_max) {
            return Err(SendError::Reset(
                "its head is longer than max_header_bytes".into(),
            ));
        }
        let inflow = Inflow::new(stream, &head.headers, header_bytes_max);
        Ok(Response::from_parts(
            head,
            Http2Body {
                inflow,
                upload,
                _stream: self,
            },
        ))
    }

    async fn upload(self, mut stream: SendStream<Bytes>, mut body: RequestBody) {
        let on_pause = async || {
            sleep(PAUSE_MIN).await;
            let _paused = self.0.0.paused.clone();
            pending::<()>().await;
        };
        send_body(&mut stream, &self.0.0.peer, &mut body, on_pause).await;
    }
}

impl Http2Body {
    /// The instance gets the rest of its request after the end of the response.
    pub fn continue_upload(self) {
        if let Some(upload) = self.upload {
            upload.detach();
        }
    }
}

/// What the method and the parts of the URI count in a head.
fn target_bytes(head: &Request<()>) -> usize {
    let uri = head.uri();
    let fields = [
        (":method", Some(head.method().as_str())),
        (":scheme", uri.scheme_str()),
        (":authority", uri.authority().map(Authority::as_str)),
        (":path", uri.path_and_query().map(PathAndQuery::as_str)),
    ];
    fields
        .iter()
        .map(|(name, value)| name.len() + value.map_or(0, str::len) + 32)
        .sum()
}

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

/// Source: RFC 9113, section 8.7.
fn send_error(error: h2::Error, peer: &Peer) -> SendError {
    match (error.is_reset(), error.is_remote()) {
        (false, true) if error.is_go_away() && peer.has_refused_all() => {
            SendError::Refused(error.into())
        }
        (false, true) if error.is_go_away() => SendError::GoneAway(error.into()),
        (false, _) => SendError::Broken(error.into()),
        (true, true) if error.reason() == Some(Reason::REFUSED_STREAM) => {
            SendError::Refused(error.into())
        }
        (true, true) if error.reason() == Some(Reason::CANCEL) => {
            SendError::Cancelled(error.into())
        }
        (true, true) => SendError::Reset(error.into()),
        (true, false) if error.is_library() => SendError::Invalid(error.into()),
        (true, false) => SendError::Client("the client sent an incomplete or invalid body".into()),
    }
}

/// A shorter wait for the window is part of any large upload.
const PAUSE_MIN: Duration = Duration::from_millis(50);
