//! Serves the connections of clients by HTTP.
//!
//! A connection ends if the client sends no request for two minutes, or leaves an answer unread for
//! one. The system notices the second with HTTP/1.1, and the body of each answer with HTTP/2. If
//! others wait, idle connections end earlier.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::body::AnswerBody;
use super::client_io::{ClientIo, InterimAnswers};
use super::forwarded::LastForwarded;
use super::http::Worker;
use super::limits::{HEAD_BYTES_MAX, HEADER_LIST_BYTES_MAX, SILENCE_MAX};
use super::room::Permit;
use super::router::{Exchange, Session};
use super::services::random;
use super::tls::{self, ClientStream};
use super::upstream::{BoxError, LocalExecutor};

/// The connection of a client.
pub struct Client {
    pub address: SocketAddr,
    pub has_tls: bool,
    /// None without a router.
    pub session: Option<Rc<dyn Session>>,
    pub interim: Arc<InterimAnswers>,
    pub forwarded: LastForwarded,
    /// Counts the connection until its end.
    _permit: Permit,
    last_request: Cell<u64>,
    open: Cell<u64>,
    /// When the last request ended.
    last_at: Cell<Instant>,
    /// The answers that the client does not read, and since when.
    unread: RefCell<BTreeMap<u64, Instant>>,
    /// Tells it to end, since others wait.
    gives_way: Notify,
}

/// The connections of one thread.
#[derive(Default)]
pub struct Clients {
    all: RefCell<BTreeMap<u64, Rc<Client>>>,
    last_number: Cell<u64>,
}

/// A request that is not over until this is dropped.
struct ClientRequest {
    client: Rc<Client>,
    number: u64,
    /// HTTP/2 has many requests on a connection, so each one counts.
    permit: Option<Permit>,
}

/// The body of an answer, which notices whether the client reads it.
struct ClientBody {
    body: AnswerBody,
    request: ClientRequest,
    _exchange: Option<Rc<dyn Exchange>>,
}

impl Clients {
    fn add(&self, client: Rc<Client>) -> u64 {
        let number = self.last_number.get() + 1;
        self.last_number.set(number);
        self.all.borrow_mut().insert(number, client);
        number
    }

    fn remove(&self, number: u64) {
        self.all.borrow_mut().remove(&number);
    }

    /// Ends those that have been idle for longest.
    pub fn give_way(&self) {
        let all = self.all.borrow();
        let mut idle: Vec<_> = all.values().filter(|client| client.can_give_way()).collect();
        idle.sort_unstable_by_key(|client| client.last_at.get());
        idle.iter().take(GIVE_WAY_MAX).for_each(|client| client.gives_way.notify_one());
    }
}

/// Serves a connection until its end.
pub async fn serve(
    worker: Rc<Worker>,
    stream: ClientStream,
    address: SocketAddr,
    permit: Permit,
    session: Option<Rc<dyn Session>>,
) {
    let (has_tls, has_http2) = (matches!(stream, Either::Right(_)), tls::has_http2(&stream));
    let client = Rc::new(Client { session, ..Client::new(address, has_tls, permit) });
    let (stop, number) = (worker.shared.stop.clone(), worker.clients.add(client.clone()));
    let service = {
        let (worker, client) = (worker.clone(), client.clone());
        service_fn(move |request| answer(worker.clone(), client.clone(), request))
    };
    let server = builder();
    let ended = if has_http2 {
        let server = server.http2_only();
        let connection = server.serve_connection(TokioIo::new(stream), service);
        let end = |connection: Pin<&mut auto::Connection<'_, _, _, _>>| {
            connection.graceful_shutdown();
        };
        until_end(connection, end, &stop, &client).await
    } else {
        let stream = TokioIo::new(ClientIo::new(stream, client.interim.clone()));
        let connection = server.serve_connection_with_upgrades(stream, service);
        let end = |connection: Pin<&mut auto::UpgradeableConnection<'_, _, _, _>>| {
            connection.graceful_shutdown();
        };
        until_end(connection, end, &stop, &client).await
    };
    worker.clients.remove(number);
    // The error is the client's: the connection is broken, or what it sends is not HTTP.
    if let Err(error) = ended {
        tracing::debug!(client = %address, error, "a client connection closed early");
    }
}

async fn answer(
    worker: Rc<Worker>,
    client: Rc<Client>,
    request: Request<Incoming>,
) -> Result<Response<ClientBody>, h2::Error> {
    let has_streams = request.version() == Version::HTTP_2;
    let permit = match has_streams.then(|| worker.shared.room.try_enter()) {
        // An answer would need memory too.
        Some(None) => return Err(h2::Reason::REFUSED_STREAM.into()),
        permit => permit.flatten(),
    };
    let open = ClientRequest::begin(client.clone(), permit);
    // In a box, since hyper makes room for this task before the limit applies.
    let (mut response, exchange) = Box::pin(worker.answer(request, &client)).await;
    client.interim.end();
    if worker.shared.stop.is_cancelled() && !has_streams {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    open.set_unread();
    Ok(response.map(|body| ClientBody { body, request: open, _exchange: exchange }))
}

fn builder() -> auto::Builder<LocalExecutor> {
    let mut server = auto::Builder::new(LocalExecutor);
    server.http1().header_read_timeout(None).max_buf_size(HEAD_BYTES_MAX);
    server
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .max_concurrent_streams(STREAMS_MAX)
        .max_send_buf_size(STREAM_BYTES_MAX)
        .max_header_list_size(HEADER_LIST_BYTES_MAX);
    server
}

/// Runs a connection until its end, or until it has to end. `end` lets it complete its requests.
async fn until_end<C: Future<Output = Result<(), E>>, E>(
    connection: C,
    end: impl FnOnce(Pin<&mut C>),
    stop: &CancellationToken,
    client: &Rc<Client>,
) -> Result<(), E> {
    let mut connection = std::pin::pin!(connection);
    // In a task of its own, so that requests do not poll its timers.
    let watch = AbortOnDropHandle::new(spawn_local(ending(stop.clone(), client.clone())));
    let ending = tokio::select! {
        biased;
        ending = watch => ending,
        ended = &mut connection => return ended,
    };
    end(connection.as_mut());
    match ending {
        Ok(Ending::Revoked) | Err(_) => Ok(()),
        Ok(Ending::Silent) => timeout(END_TIME_MAX, connection).await.unwrap_or(Ok(())),
        Ok(Ending::Stopped) => tokio::select! {
            ended = connection => ended,
            () = client.revoked() => Ok(()),
        },
    }
}

/// Why a connection has to end.
enum Ending {
    Revoked,
    Silent,
    Stopped,
}

async fn ending(stop: CancellationToken, client: Rc<Client>) -> Ending {
    tokio::select! {
        () = client.revoked() => Ending::Revoked,
        () = client.until_silent() => Ending::Silent,
        () = async { stop.cancelled().await; sleep(END_TIME_MAX).await } => Ending::Stopped,
    }
}

impl Client {
    fn new(address: SocketAddr, has_tls: bool, permit: Permit) -> Client {
        Client {
            address,
            has_tls,
            session: None,
            interim: Arc::default(),
            forwarded: LastForwarded::default(),
            _permit: permit,
            last_request: Cell::new(0),
            open: Cell::new(0),
            last_at: Cell::new(Instant::now()),
            unread: RefCell::default(),
            gives_way: Notify::new(),
        }
    }

    /// Completes when the router denies this connection.
    pub async fn revoked(&self) {
        match &self.session {
            Some(session) => session.revoked().await,
            None => std::future::pending().await,
        }
    }

    /// True if it is idle. A client that has just had an answer may be about to ask again.
    fn can_give_way(&self) -> bool {
        self.open.get() == 0 && self.last_at.get().elapsed() >= GIVE_WAY_AFTER
    }

    /// Waits until the client has sent no request, or left an answer unread, for too long.
    async fn until_silent(&self) {
        // Clients that came at the same time do not all come back at the same time.
        let idle_time = IDLE_TIME + Duration::from_millis(random() % IDLE_MS_MORE);
        loop {
            let idle_left = match self.open.get() {
                0 => idle_time.saturating_sub(self.last_at.get().elapsed()),
                _ => idle_time,
            };
            let is_old = |at: &Instant| at.elapsed() >= SILENCE_MAX;
            if idle_left.is_zero() || self.unread.borrow().values().any(is_old) {
                return;
            }
            tokio::select! {
                () = sleep(idle_left.min(SILENCE_MAX / 4)) => {}
                () = self.gives_way.notified() => if self.can_give_way() { return },
            }
        }
    }
}

impl ClientRequest {
    fn begin(client: Rc<Client>, permit: Option<Permit>) -> ClientRequest {
        let number = client.last_request.get() + 1;
        client.last_request.set(number);
        client.open.set(client.open.get() + 1);
        ClientRequest { client, number, permit }
    }

    /// The client has something to read. With HTTP/1.1, the system notices if it does not.
    fn set_unread(&self) {
        if self.permit.is_some() {
            self.client.unread.borrow_mut().insert(self.number, Instant::now());
        }
    }

    fn set_read(&self) {
        if self.permit.is_some() {
            self.client.unread.borrow_mut().remove(&self.number);
        }
    }
}

impl Drop for ClientRequest {
    fn drop(&mut self) {
        self.set_read();
        self.client.open.set(self.client.open.get() - 1);
        self.client.last_at.set(Instant::now());
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = BoxError;

    /// hyper asks for the next part when the client has room for it.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.request.set_read();
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if frame.is_ready() {
            self.request.set_unread();
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Clients close an idle connection after 30 to 120 s. If the balancer did so first, a request that
/// is on its way would be lost.
const IDLE_TIME: Duration = Duration::from_secs(125);
/// Some connections stay up to this much longer.
const IDLE_MS_MORE: u64 = 15_000;
/// So many connections of each thread end at once while others wait.
const GIVE_WAY_MAX: usize = 16;
const GIVE_WAY_AFTER: Duration = Duration::from_secs(1);
/// At the end, a connection without a request stays open for this time. A client may be about to
/// send one, and then learns from the answer that the connection ends.
const END_TIME_MAX: Duration = Duration::from_secs(2);
/// A client that does not answer a ping is gone.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// What an instance has sent and a client with HTTP/2 not yet read, for each request.
const STREAM_BYTES_MAX: usize = 64 << 10;
/// The requests of one connection with HTTP/2 at a time.
const STREAMS_MAX: u32 = 100;
