//! Accepts connections, limits them, and passes requests to the [`Service`]. HTTP/1.1 only.
//!
//! hyper keeps its buffers for as long as it owns a connection. So `Server::keep` holds an idle
//! connection itself, and hands it to hyper only when bytes arrive. If the next request's headers
//! do not arrive in time, `keep` takes the connection back.
//!
//! Invariants: every task ends within `DRAIN_TIME_MAX` after the shutdown token is cancelled; a
//! connection without a request needs a task and a socket, but no buffer.

mod exchange;
mod head_timer;
mod locked_stream;
pub mod lost;

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::debug;
use tribune_balancer_core::request_lines::{Reader, RequestLines};
use tribune_os::net::tcp::is_client_gone;
use tribune_os::net::woken::PollWhenWoken;

use self::head_timer::HeadTimer;
use self::locked_stream::LockedStream;
use self::lost::LossWarnings;
pub use self::lost::LostConnection;
use super::clients::Clients;
use super::listen::{HandshakeError, Listener, Socket, Tls, move_to_current_runtime};
use super::memory::{MemoryBudget, Transfer};
use super::reply::ReplyBody;
use super::stream::{ClientStream, HEADS_BYTES_MAX, Heads};
use super::threads::ConnectionThreads;

/// How long running requests may continue after the shutdown begins.
pub const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);

/// The time limit for receiving a request's headers. This timer also runs while a connection
/// is idle between requests. If it expires then, the connection stays open, and only its buffers
/// are freed.
pub const HEAD_TIME_MAX: Duration = Duration::from_secs(10);

/// How long a connection may be idle between two requests, or before the first. Clients with a
/// connection pool either close idle connections sooner, or cope with a server that closes them.
pub const IDLE_TIME_MAX: Duration = Duration::from_secs(600);

/// The maximum total number of connections, if the limit on open files is unknown.
pub const CONNECTIONS_MAX: usize = 16_384;

/// After refusing a connection or request, the server reads and discards the client's input for at
/// most this long. Closing a socket with unread input resets the connection, and the client could
/// lose the error response.
pub const REFUSAL_TIME_MAX: Duration = Duration::from_millis(100);

/// The pause after `accept` fails, usually because no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The lowest limit on the size of request headers that hyper can work with.
const HEADER_BYTES_FLOOR: usize = 8192;

/// The response to a request whose headers are still incomplete after [`HEAD_TIME_MAX`].
const HEAD_TOO_SLOW: &str = "HTTP/1.1 408 Request Timeout\r\n\
    Content-Type: text/plain\r\nConnection: close\r\n\r\n\
    the request headers must arrive within 10 seconds of the first byte\n";

/// The limits of an HTTP server that an operator can set. Clones share one limit on the total
/// number of connections.
#[derive(Clone, Debug)]
pub struct ServerLimits {
    /// The maximum size of a request line and its headers together.
    pub header_bytes_max: usize,
    /// Limits the total number of open connections across all clients. Each connection holds one
    /// permit.
    pub connections: Arc<Semaphore>,
}

/// The error with which a service closes a connection without sending a response.
#[derive(Debug, thiserror::Error)]
#[error("closed without an answer")]
pub struct HangUp;

/// The application behind a server, which answers its requests.
pub trait Service: Send + Sync + 'static {
    /// How long a connection may be idle.
    const IDLE_TIME: Duration = IDLE_TIME_MAX;

    /// Returns the maximum number of connections from one client address; 0 means no limit.
    fn connections_per_client_max(&self) -> usize;

    /// Tells the application about a connection whose requests will never reach it.
    fn note_lost_connection(&self, _lost: &LostConnection) {}

    /// Answers one request. `transfer` tracks the progress of the request's connection.
    fn serve(
        self: Arc<Self>,
        transfer: Arc<Transfer>,
        request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<ReplyBody>, HangUp>> + Send;
}

/// The transport of a connection.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static {
    /// Waits until bytes can be read, without allocating a buffer. Returns false if the stream has
    /// ended.
    fn bytes_came(&self) -> impl Future<Output = bool> + Send;
}

pub struct Server<S> {
    service: Arc<S>,
    limits: ServerLimits,
    /// Counts the open connections of each client address.
    clients: Arc<Clients>,
    /// The memory that all connections together may use for long request headers.
    header_budget: Arc<MemoryBudget>,
    loss_warnings: LossWarnings,
    shutdown: CancellationToken,
}

impl<S: Service> Server<S> {
    pub fn new(service: Arc<S>, limits: ServerLimits, shutdown: CancellationToken) -> Arc<Self> {
        Arc::new(Server {
            service,
            limits,
            clients: Arc::default(),
            header_budget: MemoryBudget::new(HEADS_BYTES_MAX),
            loss_warnings: LossWarnings::default(),
            shutdown,
        })
    }

    /// Serves `listener` on the current runtime, until the shutdown token is cancelled.
    pub async fn run(self: Arc<Self>, listener: Listener) {
        let threads = ConnectionThreads::of_runtime(Handle::current());
        self.run_on(listener, threads).await;
    }

    /// Like `run`, but serves the connections on `threads`.
    pub async fn run_on(self: Arc<Self>, listener: Listener, threads: ConnectionThreads) {
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                () = self.shutdown.cancelled() => break,
                // Remove the tasks of closed connections from the set.
                Some(_) = tasks.join_next(), if !tasks.is_empty() => {}
                accepted = listener.accept() => match accepted {
                    Ok((socket, tls, client)) => {
                        let connection = self.clone().connection(socket, tls, client);
                        tasks.spawn_on(connection, threads.assign());
                    }
                    Err(error) if is_client_gone(&error) => {}
                    Err(error) => {
                        self.report(&LostConnection::NotAccepted(error));
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }

        drop(listener);
        let drained = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_TIME_MAX, drained).await.is_err() {
            tasks.shutdown().await;
        }
    }

    /// Serves one accepted connection, unless it exceeds a limit on connections.
    ///
    /// The futures for `refuse` and for the TLS handshake are boxed. Otherwise they would enlarge
    /// this function's future, which stays in memory for as long as the connection is open.
    pub async fn connection(self: Arc<Self>, socket: Socket, tls: Option<Tls>, client: SocketAddr) {
        let socket = match move_to_current_runtime(socket) {
            Ok(socket) => socket,
            Err(error) => return self.report(&LostConnection::NotAccepted(error)),
        };
        let per_client_max = self.service.connections_per_client_max();
        let _slot = match self
            .clients
            .take(client.ip(), per_client_max, &self.limits.connections)
        {
            Ok(slot) => slot,
            Err(limit) => {
                self.report(&LostConnection::OverLimit { limit, client });
                // A client that expects TLS could not read a plain-text refusal.
                if tls.is_none() {
                    Box::pin(refuse(socket, limit.response())).await;
                }
                return;
            }
        };
        let socket = match tls {
            None => Some(socket),
            Some(tls) => Box::pin(self.handshake(socket, tls, client)).await,
        };
        if let Some(socket) = socket {
            let already_read = None;
            self.keep(socket, client, already_read).await;
        }
    }

    fn report(&self, lost: &LostConnection) {
        if self.loss_warnings.claim(lost) {
            tracing::warn!(reason = %lost, "the HTTP server could not serve a connection");
        }
        self.service.note_lost_connection(lost);
    }

    /// Performs the TLS handshake. Returns `None` if it fails, or if the server shuts down.
    async fn handshake(&self, socket: Socket, tls: Tls, client: SocketAddr) -> Option<Socket> {
        let opened = tokio::select! {
            opened = tls.open(socket, S::IDLE_TIME) => opened,
            () = self.shutdown.cancelled() => return None,
        };
        match opened {
            Ok(socket) => Some(socket),
            Err(HandshakeError::Certificate(error)) => {
                self.report(&LostConnection::CertificateRefused { error, client });
                None
            }
            Err(HandshakeError::Other) => None,
        }
    }

    /// Serves a connection until it is closed. `already_read` holds any bytes taken from it before.
    ///
    /// This is not an `async fn`, because such a future would store each argument twice. That would
    /// waste memory on every idle connection.
    pub fn keep(
        &self,
        mut stream: impl Stream,
        client: SocketAddr,
        already_read: Option<Bytes>,
    ) -> impl Future<Output = ()> {
        // `lines` percent-encodes the characters in request targets that hyper would reject.
        let mut lines = RequestLines::new(Reader::Api);
        let already_read = already_read.unwrap_or_default();
        let encoded = lines.encode(&already_read);
        let mut buffered = encoded.map_or(already_read, Bytes::from);
        async move {
            loop {
                // Wait for a request before starting hyper, which allocates its buffer at once.
                if buffered.is_empty() {
                    let has_bytes = tokio::select! {
                        result = tokio::time::timeout(S::IDLE_TIME, stream.bytes_came()) => result,
                        () = self.shutdown.cancelled() => return,
                    };
                    if has_bytes != Ok(true) {
                        return;
                    }
                }
                // The future is boxed so that an idle connection does not hold its memory.
                match Box::pin(self.serve_until_idle(stream, client, (lines, buffered))).await {
                    Some(idle_parts) => (stream, lines, buffered) = idle_parts,
                    None => return,
                }
            }
        }
    }

    /// Serves requests until the connection is idle. Returns `None` if the connection has ended.
    ///
    /// Otherwise returns what `keep` needs to resume it: the stream, the encoder of its request
    /// lines, and the bytes of the next request that were already read. `read_so_far` holds the
    /// last two.
    async fn serve_until_idle<T: Stream>(
        &self,
        stream: T,
        client: SocketAddr,
        read_so_far: (RequestLines, Bytes),
    ) -> Option<(T, RequestLines, Bytes)> {
        let header_bytes_max = self.limits.header_bytes_max.max(HEADER_BYTES_FLOOR);
        let transfer = Arc::new(Transfer::of(client));
        let heads = Heads::new(self.header_budget.clone(), header_bytes_max);
        let stream = ClientStream::new(stream, transfer.clone(), heads, read_so_far);
        let stream = LockedStream::new(stream);
        let service = self.service.clone();
        let handler_transfer = transfer.clone();
        let handler =
            service_fn(move |request| exchange::answer(&service, &handler_transfer, request));

        let builder = http1_builder(header_bytes_max);
        let mut connection = builder.serve_connection(TokioIo::new(&stream), handler);

        // Polling a `CancellationToken` locks a mutex that all connections share. `PollWhenWoken`
        // skips that poll until the token is cancelled.
        let mut shutdown = PollWhenWoken::new(self.shutdown.cancelled());
        let mut stopping = false;
        let mut head_timer = HeadTimer::start();
        let interruption = loop {
            let interrupted = poll_fn(|context| {
                poll_interruption(&mut stream.lock(), &mut head_timer, &transfer, context)
            });
            tokio::select! {
                biased;
                ended = &mut connection => {
                    if let Err(error) = ended {
                        debug!(%client, %error, "HTTP connection ended");
                    }
                    return None;
                }
                interruption = interrupted => break interruption,
                () = &mut shutdown, if !stopping => {
                    stopping = true;
                    std::pin::Pin::new(&mut connection).graceful_shutdown();
                }
            }
        };

        // Empty lines, which some clients send after a body, are not the start of a request.
        let read_buffer = connection.into_parts().read_buf;
        let unparsed = read_buffer.slice_ref(read_buffer.trim_ascii_start());
        let (stream, lines) = stream.into_inner().into_parts();
        // The connection can be given to hyper again only if the client is not in the middle of a
        // body, because hyper would mistake the rest of that body for a new request.
        let can_resume = interruption == Interruption::NoRequest && lines.expects_head();
        if !can_resume || stopping {
            debug!(%client, ?interruption, "HTTP connection ended");
            return None;
        }
        let is_idle = unparsed.is_empty();
        let had_earlier_request = transfer.requests() > 0;
        // Keep an idle connection open: `keep` applies a longer timeout to it. Also keep one that
        // has served a request before. It may have been idle for part of the time limit for the
        // headers, so the client gets that time again.
        if is_idle || had_earlier_request {
            return Some((stream, lines, unparsed));
        }
        // The client has had the full time for the headers of its first request.
        refuse(stream, HEAD_TOO_SLOW).await;
        None
    }
}

/// Why the server takes a connection away from hyper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Interruption {
    /// The headers of the next request have not arrived within [`HEAD_TIME_MAX`].
    NoRequest,
    /// The client has left while its request was being answered.
    Abandoned,
}

/// Becomes ready when the server should take the connection away from hyper.
fn poll_interruption(
    stream: &mut ClientStream<impl Stream>,
    head_timer: &mut HeadTimer,
    transfer: &Transfer,
    context: &mut Context<'_>,
) -> Poll<Interruption> {
    if stream.awaits_request() {
        let expired = head_timer.poll_expired(transfer.requests(), context);
        expired.map(|()| Interruption::NoRequest)
    } else {
        let abandoned = stream.poll_abandoned(context);
        abandoned.map(|()| Interruption::Abandoned)
    }
}

/// Configures hyper with the limit on the size of request headers.
fn http1_builder(header_bytes_max: usize) -> http1::Builder {
    let mut builder = http1::Builder::new();
    // `HeadTimer` limits the time for the headers.
    builder.header_read_timeout(None);
    // `ClientStream::poll_abandoned` decides what happens if a client closes its sending side.
    builder.half_close(true);
    builder.max_header_size(header_bytes_max);
    builder.max_buf_size(header_bytes_max.saturating_add(HEADER_BYTES_FLOOR));
    builder
}

/// Sends a final response, then closes the connection. No other response may be under way.
async fn refuse(mut stream: impl Stream, response: &str) {
    let send = async {
        let _ = stream.write_all(response.as_bytes()).await;
        let _ = stream.shutdown().await;
    };
    let _ = tokio::time::timeout(DRAIN_TIME_MAX, send).await;
    // Read and discard the client's remaining input. Closing a socket with unread input sends a TCP
    // reset, which could make the client lose the response above.
    let mut unread = [0; 1024];
    let discard_input =
        async { while stream.read(&mut unread).await.is_ok_and(|bytes| bytes > 0) {} };
    let _ = tokio::time::timeout(REFUSAL_TIME_MAX, discard_input).await;
}
