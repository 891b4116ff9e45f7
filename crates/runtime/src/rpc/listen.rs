//! The connections that other servers dial, and on which this server receives.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tribune_replica::{MessageError, ServerMessage};

use super::dial::HANDSHAKE_TIME_MAX;
use super::frame::{self, read_content, read_length};
use super::snapshot::{self, SNAPSHOTS};
use super::stream::set_options;
use super::{
    CERTIFICATES, CLIENT_AGENTS, Channel, ClientConnection, FirstMessage, MESSAGE_FIXED_BYTES,
    OpenConnection, Shared, Stream, agent_message,
};
use crate::server::jobs::{ReceivedMessage, ReplicaJob};

/// The most connections at a time: those of servers, and new ones. A further one is closed.
const PORT_CONNECTIONS_MAX: usize = 4096;
/// The most of them from one address.
pub(super) const ADDRESS_CONNECTIONS_MAX: usize = 1024;
/// The most handshakes at a time. They share a thread with consensus, which must not wait long.
const HANDSHAKES_MAX: usize = 128;
/// The most of them with one address, so that it cannot keep others waiting.
const ADDRESS_HANDSHAKES_MAX: usize = 16;
/// A pause after a failure to accept, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The most bytes of the first message of a client agent: names, tokens and a public key.
const FIRST_MESSAGE_BYTES_MAX: usize = 32 << 10;

/// Accepts connections.
pub(super) async fn serve(shared: &Arc<Shared>, listener: &TcpListener) {
    let (mut connections, handshakes) = (JoinSet::new(), Arc::new(Semaphore::new(HANDSHAKES_MAX)));
    // Each connection holds the semaphore of its address.
    let mut of_addresses = BTreeMap::<IpAddr, Arc<Semaphore>>::new();
    loop {
        let (socket, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection to the server port");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        of_addresses.retain(|_, turns| Arc::strong_count(turns) > 1);
        let new = || Arc::new(Semaphore::new(ADDRESS_HANDSHAKES_MAX));
        let of_address = of_addresses.entry(address.ip()).or_insert_with(new);
        if connections.len() >= PORT_CONNECTIONS_MAX
            || Arc::strong_count(of_address) > ADDRESS_CONNECTIONS_MAX
        {
            tracing::debug!(%address, "too many connections to the server port");
            continue;
        }
        let (shared, turns) = (shared.clone(), [of_address.clone(), handshakes.clone()]);
        connections.spawn(async move {
            if let Err(error) = receive(&shared, socket, address, &turns).await {
                tracing::debug!(%address, %error, "closed a connection to the server port");
            }
        });
    }
}

/// Serves a connection until it ends, or passes it on.
async fn receive(
    shared: &Shared,
    socket: TcpStream,
    address: SocketAddr,
    [of_address, of_all]: &[Arc<Semaphore>; 2],
) -> io::Result<()> {
    set_options(&socket)?;
    let handshake = async {
        // A silent peer needs no turn.
        socket.peek(&mut [0]).await?;
        let _turns = (of_address.acquire().await, of_all.acquire().await);
        let mut open = shared.access.accept(socket).await?;
        greet(shared, &mut open).await.map(|work| (open, work))
    };
    let (open, work) = timeout(HANDSHAKE_TIME_MAX, handshake).await??;
    let OpenConnection { mut stream, session, is_proven, .. } = open;
    match work {
        Work::Messages(channel) => tokio::select! {
            ended = receive_messages(shared, channel, stream, address) => ended,
            error = session.forbidden() => Err(error),
        },
        Work::Snapshots => tokio::select! {
            ended = snapshot::serve(shared, &mut stream, is_proven) => ended,
            error = session.forbidden() => Err(error),
        },
        // The agent tries another server if this one has no time.
        Work::Agent(first) => {
            let passed = shared.agents.try_send(ClientConnection { stream, session, first });
            passed.map_err(|_| {
                io::Error::other("too many client agents are waiting, or this server is stopping")
            })
        }
    }
}

async fn receive_messages(
    shared: &Shared,
    channel: Channel,
    stream: Stream,
    address: SocketAddr,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut is_reported = false;
    while let Some(length) = read_length(&mut stream).await? {
        match read_message(shared, channel, &mut stream, length).await? {
            // An id belongs to one data directory: this one may have replaced another.
            Ok(received) if received.message.to != shared.id => {
                tracing::debug!(to = received.message.to, "ignored a message to another server");
            }
            Ok(received) => shared.replica.send(ReplicaJob::Received(received)),
            Err(error) if is_reported => tracing::debug!(%error, "ignored a message from a server"),
            Err(error) => {
                is_reported = true;
                tracing::warn!(
                    %address,
                    %error,
                    "cannot read a message from a server: do both run the same version?"
                );
            }
        }
    }
    Ok(())
}

/// What a connection is for.
enum Work {
    Messages(Channel),
    Snapshots,
    Agent(FirstMessage),
}

/// Reads the first message of a connection, and answers that of a server. A connection for
/// snapshots has none.
async fn greet(shared: &Shared, open: &mut OpenConnection) -> io::Result<Work> {
    shared.metrics.accepted.incr();
    let stream = &mut open.stream;
    let channel = match open.purpose {
        1 => Channel::Consensus,
        2 => Channel::Requests,
        SNAPSHOTS => return Ok(Work::Snapshots),
        CLIENT_AGENTS => return Ok(Work::Agent(FirstMessage::Greeting(read_first(stream).await?))),
        CERTIFICATES => {
            return Ok(Work::Agent(FirstMessage::CertificateRequest(read_first(stream).await?)));
        }
        other => return Err(invalid(format!("unknown purpose {other}"))),
    };
    if channel == Channel::Consensus {
        shared.metrics.accepted_consensus.incr();
    }
    let received = read_introduction(shared, channel, stream).await?;
    frame::write_frame(stream, &shared.introduction().await).await?;
    shared.meet(received);
    Ok(Work::Messages(channel))
}

/// Reads the first message of a client agent.
async fn read_first<T: serde::de::DeserializeOwned>(stream: &mut Stream) -> io::Result<T> {
    let length = read_length(stream).await?.filter(|length| *length <= FIRST_MESSAGE_BYTES_MAX);
    let content = read_content(stream, length.ok_or(ErrorKind::InvalidData)?).await?;
    agent_message::decode(&content).map_err(|error| invalid(error.to_string()))
}

/// Reads the first message of the other server.
pub(super) async fn read_introduction(
    shared: &Shared,
    channel: Channel,
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<ReceivedMessage> {
    let length = read_length(stream).await?.ok_or(ErrorKind::UnexpectedEof)?;
    read_message(shared, channel, stream, length).await?.map_err(|error| invalid(error.to_string()))
}

/// Reads a message once the replica has room for it.
async fn read_message(
    shared: &Shared,
    channel: Channel,
    stream: &mut (impl AsyncRead + Unpin),
    length: usize,
) -> io::Result<Result<ReceivedMessage, MessageError>> {
    let bytes = u32::try_from(length + MESSAGE_FIXED_BYTES).unwrap_or(u32::MAX);
    let permit = shared.inbox(channel).clone().acquire_many_owned(bytes).await;
    let permit = permit.map_err(io::Error::other)?;
    let content = read_content(stream, length).await?;
    let received_at = Instant::now();
    let message = ServerMessage::decode(&content);
    Ok(message.map(|message| ReceivedMessage { message, received_at, _permit: permit }))
}

fn invalid(text: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}
