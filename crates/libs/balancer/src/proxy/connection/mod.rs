//! Serves HTTP connections from clients.
//!
//! A connection is closed if its client sends no request for `idle_timeout`. Idle connections are
//! closed earlier while other clients wait because the proxy has reached `max_connections`.

mod client;
pub(super) mod http1;
mod http2;
mod interim;
mod link;

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt as _;
use tokio::time::sleep;
use tribune_os::net::woken::PollWhenWoken;

pub use self::client::{Client, Clients};
pub use self::http1::{Http1Body, Upgraded};
pub use self::interim::{Interim, InterimChannel};
pub use self::link::Http1Link;
use super::http::Worker;
use super::http2::PREFACE;
use super::instance::errors::BoxError;
use super::limiter::Permit;
use super::router::{Addresses, Handler};
use super::tls::{self, ClientStream};

/// Serves a client's connection until it closes.
pub async fn serve(
    worker: Rc<Worker>,
    stream: ClientStream,
    addresses: Addresses,
    permit: Permit,
    handler: Option<Rc<dyn Handler>>,
) {
    let limits = worker.shared.rules().settings.limits;
    let client = Rc::new(Client::new((addresses, &stream), handler, limits, permit));
    let client_number = worker.clients.add(client.clone());
    let ended = serve_requests(&worker, &client, stream).await;
    worker.clients.remove(client_number);
    // An error here is the client's fault: its connection broke, or it sent invalid HTTP.
    if let Err(error) = ended {
        tracing::debug!(client = %addresses.client, error, "a client connection closed early");
    }
}

async fn serve_requests(
    worker: &Rc<Worker>,
    client: &Rc<Client>,
    mut stream: ClientStream,
) -> Result<(), BoxError> {
    let has_negotiated_http2 = tls::has_http2(&stream);
    let start = async {
        if has_negotiated_http2 {
            Ok(Vec::new())
        } else {
            read_start(&mut stream).await
        }
    };
    let prefix = tokio::select! {
        biased;
        prefix = start => prefix?,
        _ = ending(worker, client) => {
            tls::shut_down_without_waiting(&mut stream);
            return Ok(());
        }
    };
    // Both futures are boxed, so that a connection only holds the memory for its own protocol.
    if has_negotiated_http2 || prefix == PREFACE {
        Box::pin(http2::serve(worker, client, stream, &prefix)).await
    } else {
        Box::pin(http1::serve(worker, client, stream, &prefix)).await
    }
}

/// Reads until it is clear whether the client speaks HTTP/2, and returns the bytes that were read.
async fn read_start(stream: &mut ClientStream) -> io::Result<Vec<u8>> {
    let mut prefix = Vec::new();
    // An HTTP/2 client begins with `PREFACE`. Read on while the bytes so far are only a part of it.
    while let Some(missing) = PREFACE.strip_prefix(&*prefix)
        && !missing.is_empty()
    {
        let read_bytes = stream
            .take(missing.len() as u64)
            .read_buf(&mut prefix)
            .await?;
        if read_bytes == 0 {
            break;
        }
    }
    Ok(prefix)
}

/// Drives a client's connection until it finishes or the proxy has to close it.
///
/// - `begin_shutdown` starts a graceful shutdown of the connection, in which open requests may
///   finish.
/// - `is_delivering` returns true if the client may still be receiving responses. Its argument is
///   the time since the shutdown started.
/// - `retired` completes when the connection should close as soon as it has no open request.
async fn until_end<C: Future<Output = Result<(), E>>, E>(
    connection: C,
    begin_shutdown: impl FnOnce(Pin<&mut C>),
    is_delivering: impl Fn(Duration) -> bool,
    retired: impl Future<Output = ()>,
    worker: &Rc<Worker>,
    client: &Rc<Client>,
) -> Result<(), E> {
    let mut connection = std::pin::pin!(connection);
    // The events that close the connection are rare, so requests should not pay for polling them.
    let close_reason = PollWhenWoken::new(async {
        tokio::select! {
            reason = ending(worker, client) => reason,
            () = retired => Ending::Retired,
        }
    });
    let reason = tokio::select! {
        biased;
        reason = close_reason => reason,
        result = &mut connection => return result,
    };

    begin_shutdown(connection.as_mut());
    client.is_ending.set(true);
    let is_proxy_stopping = match reason {
        Ending::Revoked => return Ok(()),
        Ending::Idle | Ending::Retired => false,
        Ending::Stopped => true,
    };
    let began = Instant::now();
    // After announcing the shutdown, keep the connection open for at least `LAST_REQUEST_WAIT`. The
    // client may have sent another request before it saw the announcement.
    let grace_period = async {
        sleep(LAST_REQUEST_WAIT).await;
        // When this loop ends, the `select!` below closes the connection. A stopping proxy gives
        // its connections until `drain_timeout` to finish, so in that case the loop never ends. The
        // connection then closes by itself, or is dropped at that timeout.
        while is_proxy_stopping || client.has_requests() || is_delivering(began.elapsed()) {
            sleep(SHUTDOWN_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        result = connection => result,
        () = client.revoked() => Ok(()),
        () = grace_period => Ok(()),
    }
}

/// Why the proxy closes a client's connection.
enum Ending {
    /// The connection must close immediately, because the client's access has been withdrawn.
    Revoked,
    /// The connection has been idle for too long.
    Idle,
    /// The connection is near the end of its lifetime, so new requests should use another one.
    Retired,
    /// The proxy has closed its listening port.
    Stopped,
}

/// Waits until the proxy should close a client's connection, and returns the reason.
async fn ending(worker: &Worker, client: &Client) -> Ending {
    let stop = &worker.shared.stop;
    tokio::select! {
        () = client.revoked() => Ending::Revoked,
        () = client.until_idle_timeout() => Ending::Idle,
        () = async { stop.cancelled().await; sleep(LAST_REQUEST_WAIT).await } => Ending::Stopped,
    }
}

/// How long a closing connection waits for one more request. A stopping proxy waits twice: before
/// it announces the shutdown, so that a client that is about to send a request learns of it from
/// the response, and afterwards, for a request that crossed the announcement.
const LAST_REQUEST_WAIT: Duration = Duration::from_secs(2);
/// How often a connection that is shutting down checks whether it is still in use.
const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_secs(2);
