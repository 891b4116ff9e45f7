//! The connections of one thread to the instances. A connection with HTTP/1.1 carries one request
//! at a time and is kept for the next one; one with HTTP/2 carries all.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::future::Future;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::rt::Executor;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::io::Errno;
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::timeout;
use tokio_util::either::Either;

use super::instance_io::InstanceIo;
use super::limits::{HEAD_BYTES_MAX, HEADER_LIST_BYTES_MAX, limit_silence};
use super::tls::{InstanceStream, InstanceTls};
use super::upload::RequestBody;

/// The connections to all instances.
pub struct Upstreams {
    tls: Option<InstanceTls>,
    /// Those without a request, by the address of the instance.
    idle: RefCell<BTreeMap<String, Vec<Idle>>>,
    /// The newest to each instance. The token has a copy for each request.
    http2: RefCell<BTreeMap<String, Http2>>,
}

#[derive(Clone, Debug)]
struct Http2 {
    sender: http2::SendRequest<RequestBody>,
    requests: Rc<()>,
}

#[derive(Debug)]
struct Idle {
    connection: Http1,
    since: Instant,
}

#[derive(Debug)]
pub struct Http1 {
    sender: http1::SendRequest<RequestBody>,
    task: AbortHandle,
}

/// A connection to an instance.
#[derive(Debug)]
pub enum Connection {
    Http1(Http1),
    Http2 {
        sender: http2::SendRequest<RequestBody>,
        /// Counts as a request until this is dropped.
        _request: Rc<()>,
    },
}

/// Why a request has no answer.
#[derive(Debug)]
pub enum SendError {
    /// It was not sent. It can be repeated, whatever it does.
    NotSent(Box<Request<RequestBody>>),
    /// The instance says that it has not begun with it.
    Refused(hyper::Error),
    /// The client did not send all of it, or not correctly.
    Client(hyper::Error),
    /// It may have been carried out.
    Unclear(hyper::Error),
}

impl Upstreams {
    /// None yet.
    pub fn new(tls: Option<InstanceTls>) -> Upstreams {
        Upstreams { tls, idle: RefCell::default(), http2: RefCell::default() }
    }

    /// A connection without a request, if there is one.
    pub fn take(&self, address: &str, wants_http2: bool) -> Option<Connection> {
        if wants_http2 {
            let Http2 { sender, requests } = self.http2.borrow().get(address).cloned()?;
            // Two are this copy and that of the map.
            let has_room = Rc::strong_count(&requests) - 2 < STREAMS_MAX;
            let is_usable = has_room && !sender.is_closed();
            return is_usable.then_some(Connection::Http2 { sender, _request: requests });
        }
        let mut idle = self.idle.borrow_mut();
        let idle = idle.get_mut(address)?;
        // The newest first. The body of its last request may still be on its way, although it has
        // its answer.
        let now = Instant::now();
        let is_usable =
            |idle: &Idle| idle.connection.sender.is_ready() && now < idle.since + IDLE_TIME_MAX;
        let usable = idle.iter().rposition(is_usable)?;
        Some(Connection::Http1(idle.remove(usable).connection))
    }

    /// Connects to an instance.
    ///
    /// # Errors
    /// If it accepts no connection in time.
    pub async fn connect(
        &self,
        address: &str,
        wants_http2: bool,
        time_max: Duration,
    ) -> Result<Connection, ConnectError> {
        let stream = connect(address, self.tls.as_ref(), wants_http2, time_max).await?;
        if wants_http2 {
            let made = http2::Builder::new(LocalExecutor)
                .timer(TokioTimer::new())
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .max_header_list_size(HEADER_LIST_BYTES_MAX)
                .handshake(TokioIo::new(stream))
                .await;
            let (sender, connection) = made.map_err(|error| ConnectError::of(&error))?;
            spawn_local(connection);
            let requests = Rc::new(());
            let newest = Http2 { sender: sender.clone(), requests: requests.clone() };
            self.http2.borrow_mut().insert(address.to_owned(), newest);
            return Ok(Connection::Http2 { sender, _request: requests });
        }
        let made = http1::Builder::new()
            .max_buf_size(HEAD_BYTES_MAX)
            .allow_spaces_after_header_name_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .handshake(TokioIo::new(InstanceIo::new(stream)))
            .await;
        let (sender, connection) = made.map_err(|error| ConnectError::of(&error))?;
        let task = spawn_local(connection.with_upgrades()).abort_handle();
        Ok(Connection::Http1(Http1 { sender, task }))
    }

    /// Keeps a connection whose request is over.
    pub fn keep(&self, address: &str, connection: Connection) {
        let Connection::Http1(connection) = connection else { return };
        let kept = Idle { connection, since: Instant::now() };
        let mut idle = self.idle.borrow_mut();
        match idle.get_mut(address) {
            Some(idle) if idle.len() < IDLE_MAX => idle.push(kept),
            Some(_) => {}
            None => drop(idle.insert(address.to_owned(), vec![kept])),
        }
    }

    /// Closes the idle connections to all other addresses, and old ones. Requests under way end as
    /// usual.
    pub fn retain(&self, addresses: &BTreeSet<String>) {
        self.idle.borrow_mut().retain(|address, idle| {
            idle.retain(|idle| {
                !idle.connection.sender.is_closed() && idle.since.elapsed() < IDLE_TIME_MAX
            });
            addresses.contains(address)
        });
        self.http2.borrow_mut().retain(|address, _| addresses.contains(address));
    }
}

impl Connection {
    /// False if it cannot carry another request.
    pub fn is_usable(&self) -> bool {
        match self {
            Connection::Http1(connection) => connection.sender.is_ready(),
            Connection::Http2 { sender, .. } => !sender.is_closed(),
        }
    }

    /// Ends it, although a request is under way. With HTTP/2, it has others too.
    pub fn abort(self) {
        if let Connection::Http1(connection) = self {
            connection.task.abort();
        }
    }

    /// Sends a request, and waits for the head of the answer.
    ///
    /// # Errors
    /// If there is none.
    pub async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, SendError> {
        let sent = match self {
            Connection::Http1(Http1 { sender, .. }) => {
                if sender.ready().await.is_err() {
                    return Err(SendError::NotSent(Box::new(request)));
                }
                sender.try_send_request(request).await
            }
            Connection::Http2 { sender, .. } => {
                if sender.ready().await.is_err() {
                    return Err(SendError::NotSent(Box::new(request)));
                }
                sender.try_send_request(request).await
            }
        };
        sent.map_err(|mut error| match error.take_message() {
            Some(request) => SendError::NotSent(Box::new(request)),
            None => match error.into_error() {
                error if error.is_user() => SendError::Client(error),
                error if is_refused(&error) => SendError::Refused(error),
                error => SendError::Unclear(error),
            },
        })
    }
}

/// True if an instance with HTTP/2 has not begun with a request: it had too many, or was about to
/// close the connection.
///
/// Source: RFC 9113, section 8.7.
fn is_refused(error: &hyper::Error) -> bool {
    let is_reset = |cause: &h2::Error| cause.reason() == Some(h2::Reason::REFUSED_STREAM);
    is_go_away(error) || cause_of(error).is_some_and(|cause| cause.is_remote() && is_reset(cause))
}

/// True if an instance closes its connection, and did not get to the request.
pub fn is_go_away(error: &hyper::Error) -> bool {
    cause_of(error).is_some_and(|cause| cause.is_remote() && cause.is_go_away())
}

/// What ended a request or an answer of HTTP/2.
pub fn cause_of(error: &hyper::Error) -> Option<&h2::Error> {
    error.source()?.downcast_ref()
}

/// Why there is no connection to an instance.
#[derive(Debug)]
pub struct ConnectError {
    pub reason: String,
    /// True if this process has no file or port left, so that the instance is not to blame.
    pub is_own: bool,
}

impl ConnectError {
    fn of(error: &hyper::Error) -> ConnectError {
        ConnectError { reason: error.to_string(), is_own: false }
    }
}

/// Connects to an instance by TCP, and by TLS if it needs that.
///
/// # Errors
/// The reason.
pub async fn connect(
    address: &str,
    tls: Option<&InstanceTls>,
    wants_http2: bool,
    time_max: Duration,
) -> Result<InstanceStream, ConnectError> {
    let connects = async {
        let stream = TcpStream::connect(address).await?;
        // Servers of gRPC close a connection with many pings of HTTP/2.
        limit_silence(&stream);
        match tls {
            None => Ok(Either::Left(stream)),
            Some(tls) => tls.connect(address, stream, wants_http2).await,
        }
    };
    let Ok(connected) = timeout(time_max, connects).await else {
        let reason = format!("no connection within {time_max:?}");
        return Err(ConnectError { reason, is_own: false });
    };
    connected.map_err(|error: std::io::Error| {
        let errno = Errno::from_io_error(&error);
        let is_own = matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::ADDRNOTAVAIL));
        ConnectError { reason: error.to_string(), is_own }
    })
}

/// Runs the tasks of HTTP/2 on the thread of the connection.
#[derive(Clone, Copy, Debug)]
pub struct LocalExecutor;

impl<F: Future<Output: 'static> + 'static> Executor<F> for LocalExecutor {
    fn execute(&self, task: F) {
        spawn_local(task);
    }
}

/// The idle connections to one instance.
const IDLE_MAX: usize = 1024;
/// Many servers close an idle connection after 5 s. A request just then could be lost.
const IDLE_TIME_MAX: Duration = Duration::from_secs(4);
/// The requests on one connection with HTTP/2. Many servers allow 100.
const STREAMS_MAX: usize = 100;
/// What an instance may send before the client reads it. All streams together fit, so that none
/// waits for another.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 100 * STREAM_WINDOW_BYTES;
