//! Serves the connections of clients by HTTP.
//!
//! A connection ends if the client sends no request for `idle_timeout`. If others wait, idle
//! connections end earlier.

mod client_io;
mod http1;
mod http2;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt as _;
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

pub use self::client_io::Http1Link;
use super::forwarded::LastForwarded;
use super::http::Worker;
use super::http2::PREFACE;
use super::login::Logins;
use super::room::{Patience, Permit};
use super::router::Session;
use super::services::random;
use super::tls::{self, ClientStream};
use super::upstream::BoxError;
use crate::limits::Limits;

/// The connection of a client.
pub struct Client {
    pub address: SocketAddr,
    pub has_tls: bool,
    /// None without a router.
    pub session: Option<Rc<dyn Session>>,
    pub forwarded: LastForwarded,
    pub logins: Logins,
    /// As they were when it was accepted.
    pub limits: Limits,
    patience: Patience,
    /// Counts the connection until its end.
    _permit: Permit,
    open: Cell<u64>,
    /// When the last request ended.
    last_at: Cell<Instant>,
    /// Tells it to end, since others wait.
    gives_way: Notify,
    /// Tells it to end at once.
    cut: Notify,
}

/// The connections of one thread.
#[derive(Default)]
pub struct Clients {
    all: RefCell<BTreeMap<u64, Rc<Client>>>,
    last_number: Cell<u64>,
}

/// A request that is not over until this is dropped.
struct ClientRequest(Rc<Client>);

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
    let limits = worker.shared.rules().settings.limits;
    let client = Rc::new(Client {
        address,
        has_tls: matches!(stream, Either::Right(_)),
        session,
        forwarded: LastForwarded::default(),
        logins: Logins::default(),
        limits,
        patience: worker.shared.patience(&limits),
        _permit: permit,
        open: Cell::new(0),
        last_at: Cell::new(Instant::now()),
        gives_way: Notify::new(),
        cut: Notify::new(),
    });
    let number = worker.clients.add(client.clone());
    let ended = serve_requests(&worker, &client, stream).await;
    worker.clients.remove(number);
    // The error is the client's: the connection is broken, or what it sends is not HTTP.
    if let Err(error) = ended {
        tracing::debug!(client = %address, error, "a client connection closed early");
    }
}

async fn serve_requests(
    worker: &Rc<Worker>,
    client: &Rc<Client>,
    mut stream: ClientStream,
) -> Result<(), BoxError> {
    let has_http2 = tls::has_http2(&stream);
    let begun = tokio::select! {
        biased;
        begun = async { if has_http2 { Ok(Vec::new()) } else { read_start(&mut stream).await } } => begun?,
        _ = ending(worker.clone(), client.clone()) => return Ok(()),
    };
    // Boxed, so that a connection holds only the memory of its own protocol.
    match has_http2 || begun == PREFACE {
        true => Box::pin(http2::serve(worker, client, stream, &begun)).await,
        false => Box::pin(http1::serve(worker, client, stream, &begun)).await,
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
async fn until_end<C: Future<Output = Result<(), E>>, E>(
    connection: C,
    end: impl FnOnce(Pin<&mut C>),
    worker: &Rc<Worker>,
    client: &Rc<Client>,
) -> Result<(), E> {
    let mut connection = std::pin::pin!(connection);
    // In a task of its own, so that requests do not poll its timers.
    let watch = AbortOnDropHandle::new(spawn_local(ending(worker.clone(), client.clone())));
    let ending = tokio::select! {
        biased;
        ending = watch => ending,
        ended = &mut connection => return ended,
    };
    end(connection.as_mut());
    match ending {
        Ok(Ending::Cut) | Err(_) => Ok(()),
        Ok(Ending::Silent) => timeout(END_TIME_MAX, connection).await.unwrap_or(Ok(())),
        Ok(Ending::Stopped) => tokio::select! {
            ended = connection => ended,
            () = client.until_cut() => Ok(()),
        },
    }
}

/// Why a connection has to end.
enum Ending {
    Cut,
    Silent,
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

impl Client {
    /// Completes when the router denies this connection.
    pub async fn revoked(&self) {
        match &self.session {
            Some(session) => session.revoked().await,
            None => std::future::pending().await,
        }
    }

    async fn until_cut(&self) {
        tokio::select! {
            () = self.revoked() => {}
            () = self.cut.notified() => {}
        }
    }

    /// True if it is idle. A client that has just had an answer may be about to ask again.
    fn can_give_way(&self) -> bool {
        self.open.get() == 0 && self.last_at.get().elapsed() >= GIVE_WAY_AFTER
    }

    /// Waits until the client has sent no request for too long.
    async fn until_silent(&self) {
        // Clients that came at the same time do not all come back at the same time.
        let more = self.limits.idle_timeout / 1000 * u32::try_from(random() % 120).unwrap_or(0);
        let idle_time = self.limits.idle_timeout + more;
        loop {
            let idle_left = match self.open.get() {
                0 => idle_time.saturating_sub(self.last_at.get().elapsed()),
                _ => idle_time,
            };
            if idle_left.is_zero() {
                return;
            }
            tokio::select! {
                () = sleep(idle_left) => {}
                () = self.gives_way.notified() => if self.can_give_way() { return },
            }
        }
    }
}

impl ClientRequest {
    fn begin(client: &Rc<Client>) -> ClientRequest {
        client.open.set(client.open.get() + 1);
        ClientRequest(client.clone())
    }
}

impl Drop for ClientRequest {
    fn drop(&mut self) {
        self.0.open.set(self.0.open.get() - 1);
        self.0.last_at.set(Instant::now());
    }
}

/// So many connections of each thread end at once while others wait.
const GIVE_WAY_MAX: usize = 16;
const GIVE_WAY_AFTER: Duration = Duration::from_secs(1);
/// At the end, a connection without a request stays open for this time. A client may be about to
/// send one, and then learns from the answer that the connection ends.
const END_TIME_MAX: Duration = Duration::from_secs(2);
