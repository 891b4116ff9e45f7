//! The connections of one thread to the instances. A connection with HTTP/1.1 carries one request
//! at a time and is kept for the next one; one with HTTP/2 carries all.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::future::Future;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper::rt::Executor;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::io::Errno;
use tokio::net::TcpStream;
use tokio::task::spawn_local;
use tokio::time::timeout;
use tokio_util::either::Either;

use super::client_io::InterimAnswers;
use super::http1::{Http1, Http1Error};
use super::limits::{HEADER_LIST_BYTES_MAX, limit_silence};
use super::tls::{InstanceStream, InstanceTls};
use super::upload::{RequestBody, head_of};

/// The connections to all instances.
pub struct Upstreams {
    tls: Option<InstanceTls>,
    /// Those without a request, by the address of the instance.
    idle: RefCell<BTreeMap<String, Vec<Idle>>>,
    /// The newest to each instance. The token has a copy for each request.
    http2: RefCell<BTreeMap<String, Http2>>,
}

#[derive(Clone, Debug)]
pub struct Http2 {
    sender: http2::SendRequest<RequestBody>,
    requests: Rc<()>,
}

struct Idle {
    connection: Box<Http1>,
    since: Instant,
}

/// A connection to an instance.
pub enum Connection {
    Http1(Box<Http1>),
    Http2(Http2),
}

/// Where the body of an answer comes from.
pub enum InstanceBody {
    Http1(Box<Http1>),
    Http2 {
        body: Incoming,
        /// Counts as a request of its connection until this is dropped.
        _connection: Http2,
    },
}

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a request has no answer.
#[derive(Debug)]
pub enum SendError {
    /// It was not sent. It can be repeated, whatever it does.
    NotSent,
    /// The instance says that it has not begun with it.
    Refused(hyper::Error),
    /// The client did not send all of it or not correctly, or asked for what is not supported.
    Client(BoxError),
    /// It may have been carried out.
    Unclear(BoxError),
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
            return is_usable.then_some(Connection::Http2(Http2 { sender, requests }));
        }
        let mut idle = self.idle.borrow_mut();
        let idle = idle.get_mut(address)?;
        // The newest first. The body of its last request may still be on its way, although it has
        // its answer.
        let now = Instant::now();
        let is_usable =
            |idle: &Idle| idle.connection.has_sent() && now < idle.since + IDLE_TIME_MAX;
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
            return Ok(Connection::Http2(Http2 { sender, requests }));
        }
        Ok(Connection::Http1(Http1::new(address, stream)))
    }

    /// Keeps a connection whose request is over.
    pub fn keep(&self, mut connection: Box<Http1>) {
        if !connection.is_open() {
            return;
        }
        let kept = Idle { connection, since: Instant::now() };
        let mut idle = self.idle.borrow_mut();
        match idle.get_mut(&kept.connection.address) {
            Some(idle) if idle.len() < IDLE_MAX => idle.push(kept),
            Some(_) => {}
            None => drop(idle.insert(kept.connection.address.clone(), vec![kept])),
        }
    }

    /// Closes the idle connections to all other addresses, and old ones. Requests under way end as
    /// usual.
    pub fn retain(&self, addresses: &BTreeSet<String>) {
        self.idle.borrow_mut().retain(|address, idle| {
            idle.retain_mut(|idle| {
                idle.connection.is_open() && idle.since.elapsed() < IDLE_TIME_MAX
            });
            addresses.contains(address)
        });
        self.http2.borrow_mut().retain(|address, _| addresses.contains(address));
    }
}

impl Connection {
    /// Sends a request, and waits for the head of the answer.
    ///
    /// # Errors
    /// If there is none. The head of the request is then unchanged.
    pub async fn send(
        self,
        request: &mut Request<RequestBody>,
        interim: Option<&InterimAnswers>,
    ) -> Result<Response<InstanceBody>, SendError> {
        let mut connection = match self {
            Connection::Http1(connection) => connection,
            // Boxed, so that other requests do not carry its memory.
            Connection::Http2(connection) => return Box::pin(connection.send(request)).await,
        };
        if !connection.is_open() {
            return Err(SendError::NotSent);
        }
        match connection.send(request, interim).await {
            Ok(head) => Ok(head.map(|()| InstanceBody::Http1(connection))),
            Err(error @ (Http1Error::RequestBody | Http1Error::Tunnel)) => {
                Err(SendError::Client(error.into()))
            }
            Err(error) => Err(SendError::Unclear(error.into())),
        }
    }
}

impl Http2 {
    async fn send(
        mut self,
        request: &Request<RequestBody>,
    ) -> Result<Response<InstanceBody>, SendError> {
        self.sender.ready().await.map_err(|_| SendError::NotSent)?;
        let copy = head_of(request).map(|()| request.body().clone());
        match self.sender.try_send_request(copy).await {
            Ok(answer) => Ok(answer.map(|body| InstanceBody::Http2 { body, _connection: self })),
            Err(error) if error.message().is_some() => Err(SendError::NotSent),
            Err(error) => Err(match error.into_error() {
                error if error.is_user() => SendError::Client(error.into()),
                error if is_refused(&error) => SendError::Refused(error),
                error => SendError::Unclear(error.into()),
            }),
        }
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
