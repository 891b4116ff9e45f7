//! The TCP connections between the agents of a gossip pool. Each connection carries one request and
//! at most one answer.
//!
//! Two semaphores bound what other agents can use. `slots` has a permit for each connection, and
//! `budget` has a permit for each byte of the buffers into which messages are read.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tracing::debug;
use tribune_base::task::{TaskSet, boxed};
use tribune_gossip::{ContactError, ContactErrorKind, MessageEnd, STREAM_BYTES_MAX};
use tribune_os::net::sockets::canonical;
use tribune_os::net::tcp::is_client_gone;

use super::driver::StreamRequest;

/// The maximum number of open connections from other agents. Further connections wait to be
/// accepted until one closes.
pub(super) const CONNECTIONS_MAX: usize = 128;
/// Limits the connections from one IP address, so that a single peer cannot use them all.
const CONNECTIONS_PER_ADDRESS_MAX: usize = CONNECTIONS_MAX / 2;
/// The maximum memory for all incoming requests together. Reading pauses at this limit.
const INBOX_BYTES_MAX: usize = 64 << 20;
/// The initial size of the buffer for a message, which is enough for the state of a small pool.
const FIRST_BYTES: usize = 16 << 10;
/// The maximum number of bytes per read, so that each read takes less than a millisecond of work.
const READ_BYTES_MAX: u64 = 64 << 10;
/// An incoming connection is closed after this time, as in memberlist.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(10);
/// How long to wait after accepting has failed, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts the connections of other agents.
pub(super) async fn serve(listener: std::net::TcpListener, requests: mpsc::Sender<StreamRequest>) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::error!(%error, "cannot accept gossip connections: other agents cannot join");
            return;
        }
    };
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let budget = Arc::new(Semaphore::new(INBOX_BYTES_MAX));
    let mut connections = TaskSet::<IpAddr>::default();
    let mut open_by_ip: HashMap<IpAddr, usize> = HashMap::new();
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let accepted = listener
            .accept()
            .await
            .map(|(stream, from)| (stream, canonical(from)));

        uncount_finished(&mut connections, &mut open_by_ip);

        match accepted {
            Ok((_, from)) if is_at_limit(&open_by_ip, from.ip()) => {
                debug!(%from, "refused a gossip connection: too many are open from this address");
            }
            Ok((stream, from)) => {
                *open_by_ip.entry(from.ip()).or_default() += 1;
                let requests = requests.clone();
                let budget = budget.clone();
                connections.spawn(boxed(async move {
                    let work = receive(stream, from, &requests, &budget);
                    let result = timeout(CONNECTION_TIME_MAX, work).await;
                    if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                        debug!(%from, %error, "closed a gossip connection");
                    }
                    drop(slot);
                    from.ip()
                }));
            }
            Err(error) if is_client_gone(&error) => {}
            Err(error) => {
                debug!(%error, "cannot accept a gossip connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Subtracts the connections whose tasks have finished from the counts of their IP addresses.
fn uncount_finished(connections: &mut TaskSet<IpAddr>, open_by_ip: &mut HashMap<IpAddr, usize>) {
    while let Some(finished) = connections.try_join_next() {
        // Each connection's task returns the peer's IP address when it ends, even if the connection
        // failed. Only a task that panics returns no address, and its connection then stays
        // counted.
        if let Ok(ip) = finished
            && let Some(count) = open_by_ip.get_mut(&ip)
        {
            *count -= 1;
        }
    }
    open_by_ip.retain(|_, count| *count > 0);
}

fn is_at_limit(open_by_ip: &HashMap<IpAddr, usize>, ip: IpAddr) -> bool {
    open_by_ip
        .get(&ip)
        .is_some_and(|count| *count >= CONNECTIONS_PER_ADDRESS_MAX)
}

/// Reads one request from an incoming connection, passes it to the pool, and writes the answer.
async fn receive(
    mut stream: TcpStream,
    from: SocketAddr,
    requests: &mpsc::Sender<StreamRequest>,
    budget: &Arc<Semaphore>,
) -> io::Result<()> {
    let (bytes, _permit) = read_message(&mut stream, budget).await?;
    let (answer_sender, answer_receiver) = oneshot::channel();
    let request = StreamRequest {
        from,
        bytes,
        answer: answer_sender,
    };
    requests.send(request).await.map_err(io::Error::other)?;
    if let Some(answer) = answer_receiver.await.map_err(io::Error::other)? {
        stream.write_all(&answer).await?;
        stream.shutdown().await?;
    }
    Ok(())
}

/// Why another agent has not answered.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExchangeError {
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error(
        "it closed the connection without an answer: it may be in a pool with a different label \
         or key. A pool that has or had Consul's agents needs gossip_label = \"\""
    )]
    Closed,
    #[error(transparent)]
    Io(io::Error),
}

impl From<ExchangeError> for ContactError {
    fn from(error: ExchangeError) -> ContactError {
        let kind = match &error {
            ExchangeError::Timeout(_) => ContactErrorKind::TimedOut,
            ExchangeError::Closed => ContactErrorKind::Other,
            ExchangeError::Io(error) => match error.kind() {
                ErrorKind::ConnectionRefused => ContactErrorKind::Refused,
                ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => {
                    ContactErrorKind::Unreachable
                }
                ErrorKind::TimedOut => ContactErrorKind::TimedOut,
                _ => ContactErrorKind::Other,
            },
        };
        ContactError::new(kind, error)
    }
}

/// Sends a request to another agent and returns its answer. `from` is the address of this agent,
/// which the other one may compare with its allowed networks.
pub(super) async fn exchange(
    from: IpAddr,
    to: SocketAddr,
    request: &[u8],
    time_max: Duration,
) -> Result<Vec<u8>, ExchangeError> {
    // Each outgoing exchange has its own memory limit instead of a shared one, because this agent
    // already limits how many exchanges it opens. A buffer grows by doubling, so it can reach
    // nearly twice the size of the largest message.
    let budget = Arc::new(Semaphore::new(2 * STREAM_BYTES_MAX));
    let work = async {
        let socket = match to {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        if !from.is_unspecified() && from.is_ipv4() == to.is_ipv4() {
            let any_port = 0;
            socket.bind(SocketAddr::new(from, any_port))?;
        }
        let mut stream = socket.connect(to).await?;
        stream.write_all(request).await?;
        let (reply, _permit) = read_message(&mut stream, &budget).await?;
        Ok(reply)
    };
    let result: io::Result<Vec<u8>> = timeout(time_max, work)
        .await
        .map_err(|_| ExchangeError::Timeout(time_max))?;
    result.map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => ExchangeError::Closed,
        _ => ExchangeError::Io(error),
    })
}

/// Reads one message. Its bytes count against the limit of `budget` until the permit is dropped.
async fn read_message(
    stream: &mut TcpStream,
    budget: &Arc<Semaphore>,
) -> io::Result<(Vec<u8>, OwnedSemaphorePermit)> {
    let mut bytes = Vec::new();
    let mut message_end = MessageEnd::default();
    let mut permit = reserve(&mut bytes, budget).await?;
    loop {
        if bytes.len() == bytes.capacity() {
            permit.merge(reserve(&mut bytes, budget).await?);
        }
        let free = u64::try_from(bytes.capacity() - bytes.len()).unwrap_or(u64::MAX);
        let read_bytes = (&mut *stream)
            .take(free.min(READ_BYTES_MAX))
            .read_buf(&mut bytes)
            .await?;
        if read_bytes == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let complete_len = message_end
            .find(&bytes)
            .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        if let Some(len) = complete_len {
            bytes.truncate(len);
            return Ok((bytes, permit));
        }
        if bytes.len() > STREAM_BYTES_MAX {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "the message is too large",
            ));
        }
        // While data keeps arriving, the reads in this loop never suspend the task. Yield
        // explicitly, so that this thread can still answer gossip probes.
        yield_now().await;
    }
}

/// Doubles the capacity of a message buffer, once `budget` has permits for the additional bytes.
async fn reserve(bytes: &mut Vec<u8>, budget: &Arc<Semaphore>) -> io::Result<OwnedSemaphorePermit> {
    let more = bytes.len().max(FIRST_BYTES);
    let permits = u32::try_from(more).unwrap_or(u32::MAX);
    let permit = budget
        .clone()
        .acquire_many_owned(permits)
        .await
        .map_err(io::Error::other)?;
    bytes.reserve_exact(more);
    Ok(permit)
}
