//! The connections that this server dials, and on which it sends.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::listen::read_introduction;
use super::outbox::Outbox;
use super::{Channel, OpenConnection, PortAccess, Shared, frame};
use crate::entropy::random_bytes;

/// The time in which a server must accept a connection and introduce itself.
pub(super) const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// The delay after a first failure. It doubles with each further one.
pub(super) const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
/// The longest delay before a server is dialled again.
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// A server that does not answer for this long is reported.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Another server, with a connection for each channel. Dropping it ends them.
pub(super) struct Peer {
    pub address: String,
    /// True if the core lists it.
    pub is_listed: bool,
    /// True if it answered at the address of a server in the gossip pool.
    pub is_found: bool,
    consensus: Arc<Outbox>,
    requests: Arc<Outbox>,
    _tasks: [AbortOnDropHandle<()>; 2],
}

impl Peer {
    /// Dials a server until it is dropped.
    pub fn dial(shared: &Arc<Shared>, id: u64, address: &str) -> Peer {
        let (consensus, requests) = (Arc::<Outbox>::default(), Arc::<Outbox>::default());
        let dial = |channel, outbox: &Arc<Outbox>| {
            let (address, outbox) = (address.to_owned(), outbox.clone());
            let dialler = Dialler { shared: shared.clone(), id, address, channel, outbox };
            AbortOnDropHandle::new(shared.runtime.spawn(dialler.run()))
        };
        let tasks = [dial(Channel::Consensus, &consensus), dial(Channel::Requests, &requests)];
        let (address, is_listed, is_found) = (address.to_owned(), false, false);
        Peer { address, is_listed, is_found, consensus, requests, _tasks: tasks }
    }

    pub fn outbox(&self, channel: Channel) -> &Outbox {
        match channel {
            Channel::Consensus => &self.consensus,
            Channel::Requests => &self.requests,
        }
    }
}

/// Keeps one connection.
struct Dialler {
    shared: Arc<Shared>,
    id: u64,
    address: String,
    channel: Channel,
    outbox: Arc<Outbox>,
}

impl Dialler {
    async fn run(self) {
        let (address, is_reported) = (self.address.as_str(), self.channel == Channel::Consensus);
        let mut retry = Retry::new(RETRY_DELAY_MAX);
        loop {
            let error = match introduce(&self.shared, address, self.channel).await {
                Ok((id, open)) if id == self.id => {
                    if is_reported {
                        let tls = open.stream.certificates().map(|_| true);
                        tracing::info!(address, tls, "connected to a server");
                    }
                    let began = Instant::now();
                    let error = self.send(open).await;
                    if began.elapsed() > RETRY_DELAY_MAX {
                        retry = Retry::new(RETRY_DELAY_MAX);
                    }
                    if is_reported {
                        tracing::info!(address, %error, "lost the connection to a server");
                    }
                    error
                }
                Ok((id, _)) => {
                    self.shared.add_found(id, address);
                    io::Error::other("another server answers there now")
                }
                Err(error) => error,
            };
            sleep(retry.failed(address, &error, is_reported)).await;
        }
    }

    /// Sends until the connection ends. Returns the reason.
    async fn send(&self, open: OpenConnection) -> io::Error {
        let (socket, tls) = open.stream.into_parts();
        let socket = Arc::new(socket);
        tokio::select! {
            error = self.outbox.send(&socket, tls) => error,
            error = end(&socket) => error,
            error = open.session.forbidden() => error,
        }
    }
}

/// Waits for the end of a connection on which the other server sends nothing.
async fn end(stream: &TcpStream) -> io::Error {
    loop {
        match stream.readable().await.and_then(|()| stream.try_read(&mut [0])) {
            Ok(0) => return io::Error::other("it closed the connection"),
            Ok(_) => return io::Error::other("it violated the protocol"),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return error,
        }
    }
}

/// Connects to an address, and exchanges introductions. Returns the Raft id of the other server.
pub(super) async fn introduce(
    shared: &Shared,
    address: &str,
    channel: Channel,
) -> io::Result<(u64, OpenConnection)> {
    let greeting = shared.introduction().await;
    let exchange = async {
        let mut open = connect(&shared.access, address, channel as u8).await?;
        frame::write_frame(&mut open.stream, &greeting).await?;
        let received = read_introduction(shared, channel, &mut open.stream).await?;
        let id = received.message.from;
        shared.meet(received);
        Ok((id, open))
    };
    timeout(HANDSHAKE_TIME_MAX, exchange).await?
}

/// Connects to an address and begins a connection for this purpose.
pub(super) async fn connect(
    access: &PortAccess,
    address: &str,
    purpose: u8,
) -> io::Result<OpenConnection> {
    timeout(HANDSHAKE_TIME_MAX, access.dial(address, purpose)).await?
}

/// The delays between attempts to reach an address.
pub(super) struct Retry {
    delay: Duration,
    delay_max: Duration,
    /// When the address is reported; none if it has been.
    report_at: Option<Instant>,
}

impl Retry {
    pub fn new(delay_max: Duration) -> Retry {
        let delay = RETRY_DELAY_MIN.min(delay_max);
        Retry { delay, delay_max, report_at: Some(Instant::now() + SILENCE_MAX) }
    }

    /// Reports an address that has not answered for long, once. Returns the time to wait.
    pub fn failed(&mut self, address: &str, error: &io::Error, is_reported: bool) -> Duration {
        tracing::debug!(address, %error, "cannot reach a server");
        // A refusal has been reported.
        let is_reported = is_reported && error.kind() != ErrorKind::PermissionDenied;
        if is_reported && self.report_at.is_some_and(|at| Instant::now() >= at) {
            self.report_at = None;
            tracing::warn!(address, %error, "a server does not answer; trying again until it does");
        }
        let delay = self.delay;
        self.delay = (delay * 2).min(self.delay_max);
        // Servers that lost each other at the same time do not all return at the same time.
        let [random] = random_bytes();
        delay.mul_f64(1.0 - f64::from(random) / 512.0)
    }
}
