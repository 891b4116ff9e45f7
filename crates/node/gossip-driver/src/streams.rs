//! The TCP connections of the pool. Each has one request and at most one answer.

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
use tribune_gossip::{MessageEnd, STREAM_BYTES_MAX};
use tribune_os::net::sockets::canonical;
use tribune_os::net::tcp::is_client_gone;

use super::driver::StreamRequest;

/// The most connections that other agents have at a time. Further ones wait until one ends.
pub(super) const CONNECTIONS_MAX: usize = 128;
/// Of one address, so that nobody can take all.
const CONNECTIONS_PER_ADDRESS_MAX: usize = CONNECTIONS_MAX / 2;
/// The most bytes of their requests that are in memory. At this limit they are read no further.
const INBOX_BYTES_MAX: usize = 64 << 20;
/// The first part of a message, enough for a small pool.
const FIRST_BYTES: usize = 16 << 10;
/// The most bytes that are read at a time: less than a millisecond of work.
const READ_BYTES_MAX: u64 = 64 << 10;
/// A connection of another agent ends after this time, as in memberlist.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(10);
/// A pause after a failure to accept, such as too many open files.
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
    let inbox = Arc::new(Semaphore::new(INBOX_BYTES_MAX));
    let mut connections = TaskSet::<IpAddr>::default();
    let mut open: HashMap<IpAddr, usize> = HashMap::new();
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let accepted = listener
            .accept()
            .await
            .map(|(stream, from)| (stream, canonical(from)));
        while let Some(ended) = connections.try_join_next() {
            let count = ended.ok().and_then(|ended| open.get_mut(&ended));
            count.into_iter().for_each(|count| *count -= 1);
        }
        open.retain(|_, count| *count > 0);
        match accepted {
            Ok((_, from)) if open.get(&from.ip()) >= Some(&CONNECTIONS_PER_ADDRESS_MAX) => {
                debug!(%from, "refused a gossip connection: this address has too many");
            }
            Ok((stream, from)) => {
                *open.entry(from.ip()).or_default() += 1;
                let requests = requests.clone();
                let inbox = inbox.clone();
                connections.spawn(boxed(async move {
                    let work = receive(stream, from, &requests, &inbox);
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

/// Reads a request and answers it.
async fn receive(
    mut stream: TcpStream,
    from: SocketAddr,
    requests: &mpsc::Sender<StreamRequest>,
    inbox: &Arc<Semaphore>,
) -> io::Result<()> {
    let (bytes, _permit) = read_message(&mut stream, inbox).await?;
    let (answer, answered) = oneshot::channel();
    let request = StreamRequest {
        from,
        bytes,
        answer,
    };
    requests.send(request).await.map_err(io::Error::other)?;
    if let Some(answer) = answered.await.map_err(io::Error::other)? {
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

/// Sends a request to another agent and returns its answer. `from` is the address of this agent,
/// which the other one may compare with its allowed networks.
pub(super) async fn exchange(
    from: IpAddr,
    to: SocketAddr,
    request: &[u8],
    time_max: Duration,
) -> Result<Vec<u8>, ExchangeError> {
    // This agent limits the number of its own exchanges, so each has its own limit of bytes.
    let inbox = Arc::new(Semaphore::new(2 * STREAM_BYTES_MAX));
    let work = async {
        let socket = match to {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        if !from.is_unspecified() && from.is_ipv4() == to.is_ipv4() {
            socket.bind(SocketAddr::new(from, 0))?;
        }
        let mut stream = socket.connect(to).await?;
        stream.write_all(request).await?;
        Ok(read_message(&mut stream, &inbox).await?.0)
    };
    let result: io::Result<Vec<u8>> = timeout(time_max, work)
        .await
        .map_err(|_| ExchangeError::Timeout(time_max))?;
    result.map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => ExchangeError::Closed,
        _ => ExchangeError::Io(error),
    })
}

/// Reads one message. Its bytes count against the limit of `inbox` until the permit is dropped.
async fn read_message(
    stream: &mut TcpStream,
    inbox: &Arc<Semaphore>,
) -> io::Result<(Vec<u8>, OwnedSemaphorePermit)> {
    let mut bytes = Vec::new();
    let mut end = MessageEnd::default();
    let mut permit = reserve(&mut bytes, inbox).await?;
    loop {
        if bytes.len() == bytes.capacity() {
            permit.merge(reserve(&mut bytes, inbox).await?);
        }
        let free = u64::try_from(bytes.capacity() - bytes.len()).unwrap_or(u64::MAX);
        if (&mut *stream)
            .take(free.min(READ_BYTES_MAX))
            .read_buf(&mut bytes)
            .await?
            == 0
        {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let found = end.find(&bytes);
        if let Some(len) = found.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))? {
            bytes.truncate(len);
            return Ok((bytes, permit));
        }
        if bytes.len() > STREAM_BYTES_MAX {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "the message is too large",
            ));
        }
        // The same thread answers probes, and more bytes may wait already.
        yield_now().await;
    }
}

/// Doubles the room for a message.
async fn reserve(bytes: &mut Vec<u8>, inbox: &Arc<Semaphore>) -> io::Result<OwnedSemaphorePermit> {
    let more = bytes.len().max(FIRST_BYTES);
    let permits = u32::try_from(more).unwrap_or(u32::MAX);
    let permit = inbox
        .clone()
        .acquire_many_owned(permits)
        .await
        .map_err(io::Error::other)?;
    bytes.reserve_exact(more);
    Ok(permit)
}
