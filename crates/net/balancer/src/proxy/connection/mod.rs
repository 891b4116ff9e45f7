//! Serves the connections of clients by HTTP.
//!
//! A connection ends if the client sends no request for `idle_timeout`. If others wait, idle
//! connections end earlier.

mod client;
mod client_io;
mod http1;
mod http2;
mod interim;
mod link;

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt as _;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

pub use self::client::{Client, Clients, Decider};
pub use self::interim::{Interim, Way};
pub use self::link::Http1Link;
use super::http::Worker;
use super::http2::PREFACE;
use super::instance::errors::BoxError;
use super::room::Permit;
use super::router::{Addresses, Session};
use super::task::spawn_boxed;
use super::tls::{self, ClientStream};

/// Serves a connection until its end.
pub async fn serve(
    worker: Rc<Worker>,
    stream: ClientStream,
    addresses: Addresses,
    permit: Permit,
    session: Option<Rc<dyn Session>>,
) {
    let limits = worker.shared.rules().settings.limits;
    let client = Rc::new(Client::new((addresses, &stream), session, limits, permit));
    let number = worker.clients.add(client.clone());
    let ended = serve_requests(&worker, &client, stream).await;
    worker.clients.remove(number);
    // The error is the client's: the connection is broken, or what it sends is not HTTP.
    if let Err(error) = ended {
        tracing::debug!(client = %addresses.client, error, "a client connection closed early");
    }
}

async fn serve_requests(
    worker: &Rc<Worker>,
    client: &Rc<Client>,
    mut stream: ClientStream,
) -> Result<(), BoxError> {
    let has_http2 = tls::has_http2(&stream);
    let start = async {
        if has_http2 {
            Ok(Vec::new())
        } else {
            read_start(&mut stream).await
        }
    };
    let begun = tokio::select! {
        biased;
        begun = start => begun?,
        _ = ending(worker.clone(), client.clone()) => return Ok(()),
    };
    // Boxed, so that a connection holds only the memory of its own protocol.
    if has_http2 || begun == PREFACE {
        Box::pin(http2::serve(worker, client, stream, &begun)).await
    } else {
        Box::pin(http1::serve(worker, client, stream, &begun)).await
    }
}

/// Reads until it is clear whether the client speaks HTTP/2.
async fn read_start(stream: &mut ClientStream) -> io::Result<Vec<u8>> {
    let mut begun = Vec::new();
    while let Some(rest @ [_, ..]) = PREFACE.strip_prefix(&*begun)
        && stream.take(rest.len() as u64).read_buf(&mut begun).await? > 0
    {}
    Ok(begun)
}

/// Runs a connection until its end, or until it has to end. `end` lets it complete its requests.
/// `is_delivering` is true if the client may not have all of its responses, so long after that.
/// Once `retired` completes, the connection ends as soon as it has no request.
async fn until_end<C: Future<Output = Result<(), E>>, E>(
    connection: C,
    end: impl FnOnce(Pin<&mut C>),
    is_delivering: impl Fn(Duration) -> bool,
    retired: impl Future<Output = ()> + 'static,
    worker: &Rc<Worker>,
    client: &Rc<Client>,
) -> Result<(), E> {
    let mut connection = std::pin::pin!(connection);
    let other_ending = ending(worker.clone(), client.clone());
    // In a task of its own, so that requests do not poll its timers.
    let watch = AbortOnDropHandle::new(spawn_boxed(async move {
        tokio::select! {
            ending = other_ending => ending,
            () = retired => Ending::Retired,
        }
    }));
    let ending = tokio::select! {
        biased;
        ending = watch => ending,
        ended = &mut connection => return ended,
    };
    end(connection.as_mut());
    client.is_ending.set(true);
    let is_stopped = match ending {
        Ok(Ending::Cut) | Err(_) => return Ok(()),
        Ok(Ending::Silent | Ending::Retired) => false,
        Ok(Ending::Stopped) => true,
    };
    let began = Instant::now();
    // A request may have crossed the end on its way.
    let is_done = async {
        sleep(END_TIME_MAX).await;
        while is_stopped || client.has_requests() || is_delivering(began.elapsed()) {
            sleep(END_TIME_MAX).await;
        }
    };
    tokio::select! {
        ended = connection => ended,
        () = client.until_cut() => Ok(()),
        () = is_done => Ok(()),
    }
}

/// Why a connection has to end.
enum Ending {
    Cut,
    Silent,
    Retired,
    Stopped,
}

async fn ending(worker: Rc<Worker>, client: Rc<Client>) -> Ending {
    let stop = &worker.shared.stop;
    tokio::select! {
        () = client.until_cut() => Ending::Cut,
        () = client.until_silent() => Ending::Silent,
        () = async { stop.cancelled().await; sleep(END_TIME_MAX).await } => Ending::Stopped,
    }
}

/// At the end, a connection without a request stays open for this time. A client may be about to
/// send one, and then learns from the answer that the connection ends.
const END_TIME_MAX: Duration = Duration::from_secs(2);
