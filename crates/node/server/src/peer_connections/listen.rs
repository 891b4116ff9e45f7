//! Accepts connections on the server port. This server receives messages on the connections that
//! other servers dial, and hands the connections of client agents on.
//!
//! The dialling side states a connection's purpose in one byte of the handshake: messages of a
//! server, snapshots, requests of a client agent, or a request for a certificate.
//!
//! `ServerPort::serve` enforces the connection limits, and spawns `receive` for each connection.
//! That performs the handshake, lets `greet` determine the `Work`, and then carries it out.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tribune_base::task::boxed;
use tribune_metrics::{Counter, Registry};
use tribune_os::net::tcp::is_client_gone;
use tribune_pki::built_in::CertificateRequest;
use tribune_rpc::agent_message::{Greeting, Hop};
use tribune_rpc::dial::HANDSHAKE_TIME_MAX;
use tribune_rpc::frame::{read_content, read_length};
use tribune_rpc::stream::set_options;
use tribune_rpc::{
    CERTIFICATES, CLIENT_AGENTS, OpenConnection, Session, Stream, agent_message, frame,
};

use super::inbox::Channel;
use super::peers::Peers;
use super::snapshot::{SNAPSHOTS, SnapshotTransfers};

/// The maximum number of connections that the server port handles at once. This counts connections
/// from other servers, and any connection that is still in its handshake. Client agents stop
/// counting after the handshake, because another task then serves them. Further connections are
/// closed.
const PORT_CONNECTIONS_MAX: usize = 4096;
/// The maximum number of open connections from one IP address.
pub(super) const ADDRESS_CONNECTIONS_MAX: usize = 1024;
/// The maximum number of concurrent handshakes. They share a thread with consensus, which must not
/// be kept waiting.
const HANDSHAKES_MAX: usize = 128;
/// Limits the concurrent handshakes from one IP address, so that a single peer cannot block the
/// others.
const ADDRESS_HANDSHAKES_MAX: usize = 16;
/// The pause after `accept` has failed, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The maximum size of a client agent's first message, which contains names, tokens and a public
/// key.
const FIRST_MESSAGE_BYTES_MAX: usize = 32 << 10;

/// The handshake byte for a connection that carries Raft's own messages.
const CONSENSUS: u8 = Channel::Consensus as u8;
/// The handshake byte for a connection between servers that carries messages outside Raft, such as
/// forwarded requests.
const REQUESTS: u8 = Channel::Requests as u8;

/// A new connection from a client agent. The agent opens with a greeting or a request for a
/// certificate, which has been read into `first`. The server has yet to answer that message.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    pub stream: Stream,
    pub session: Session,
    pub first: FirstMessage,
}

#[derive(Debug)]
pub(crate) enum FirstMessage {
    /// A client agent opens a connection over which it will send requests. The `Hop` is present
    /// only if the connection crosses datacenters, and says how it is relayed. The server answers
    /// with an [`agent_message::Welcome`].
    Greeting(Greeting, Option<Hop>),
    /// The agent wants a certificate. The server answers with one in PEM form, or with the reason
    /// for refusing it, and then closes the connection.
    CertificateRequest(Box<CertificateRequest>),
}

pub(super) struct ServerPort {
    peers: Arc<Peers>,
    snapshots: Arc<SnapshotTransfers>,
    agents: mpsc::Sender<ClientConnection>,
    /// Counts accepted connections.
    ///
    /// Source: Consul 2.1 documentation, "Agent telemetry reference".
    accepted: Counter,
    /// Counts the accepted connections that carry Raft's own messages.
    accepted_consensus: Counter,
}

impl ServerPort {
    pub fn new(
        peers: Arc<Peers>,
        snapshots: Arc<SnapshotTransfers>,
        agents: mpsc::Sender<ClientConnection>,
        registry: &Registry,
    ) -> ServerPort {
        let accepted = registry.counter("rpc.accept_conn", Vec::new());
        let accepted_consensus = registry.counter("rpc.raft_handoff", Vec::new());
        ServerPort {
            peers,
            snapshots,
            agents,
            accepted,
            accepted_consensus,
        }
    }

    /// Accepts connections and spawns a task for each, until the future is dropped.
    pub async fn serve(self: &Arc<Self>, listener: &TcpListener) {
        let mut connections = JoinSet::new();
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        // Each connection holds a clone of its address's semaphore, so the reference count of that
        // semaphore also tells how many connections the address has.
        let mut handshakes_by_address = HashMap::<IpAddr, Arc<Semaphore>>::new();
        loop {
            let (socket, address) = match listener.accept().await {
                Ok((socket, from)) => (
                    socket,
                    SocketAddr::new(from.ip().to_canonical(), from.port()),
                ),
                Err(error) if is_client_gone(&error) => continue,
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection to the server port");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            // Forget the connections that have ended, and the addresses that have none left.
            while connections.try_join_next().is_some() {}
            handshakes_by_address.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            let address_handshakes = handshakes_by_address
                .entry(address.ip())
                .or_insert_with(|| Arc::new(Semaphore::new(ADDRESS_HANDSHAKES_MAX)));
            let is_port_full = connections.len() >= PORT_CONNECTIONS_MAX;
            // The map holds one reference, and each open connection of the address holds another.
            let is_address_full = Arc::strong_count(address_handshakes) > ADDRESS_CONNECTIONS_MAX;
            if is_port_full || is_address_full {
                tracing::debug!(%address, "too many connections to the server port");
                continue;
            }

            let port = self.clone();
            let limits = HandshakeLimits {
                per_address: address_handshakes.clone(),
                total: handshakes.clone(),
            };
            connections.spawn(boxed(async move {
                if let Err(error) = port.receive(socket, address, &limits).await {
                    tracing::debug!(%address, %error, "closed a connection to the server port");
                }
            }));
        }
    }

    /// Performs the handshake, and then serves the connection until it closes. A client agent's
    /// connection is instead queued for the task that serves client agents.
    async fn receive(
        &self,
        socket: TcpStream,
        address: SocketAddr,
        limits: &HandshakeLimits,
    ) -> io::Result<()> {
        set_options(&socket)?;
        let handshake = async {
            // Wait for the first byte, so that a silent peer does not occupy a handshake permit.
            socket.peek(&mut [0]).await?;
            let _address_permit = limits.per_address.acquire().await;
            let _total_permit = limits.total.acquire().await;
            let accepted = self.peers.access.accept(socket).await?;
            self.accepted.incr();
            // `None` means that the peer is a Consul agent. `accept` has already handed its
            // connection to the code that speaks Consul's protocol.
            let Some(mut open) = accepted else {
                return Ok(None);
            };
            self.greet(&mut open).await.map(|work| Some((open, work)))
        };
        let Some((open, work)) = timeout(HANDSHAKE_TIME_MAX, handshake).await?? else {
            return Ok(());
        };
        let OpenConnection {
            mut stream,
            session,
            is_proven,
            ..
        } = open;
        match work {
            Work::Messages(channel) => {
                let receive = self.receive_messages(channel, stream, address);
                session.while_allowed(Box::pin(receive)).await
            }
            Work::Snapshots => {
                // `is_proven` is false for a server of Tribune's first version, which cannot prove
                // that it knows the gossip key, but is admitted for rolling upgrades. Such a server
                // sends a shorter request.
                let serve = self.snapshots.serve(&mut stream, is_proven);
                session.while_allowed(Box::pin(serve)).await
            }
            // If the queue is full, the connection is closed and the agent tries another server.
            Work::Agent(first) => {
                let queued = self.agents.try_send(ClientConnection {
                    stream,
                    session,
                    first,
                });
                queued.map_err(|_| {
                    io::Error::other(
                        "too many client agents are waiting, or this server is stopping",
                    )
                })
            }
        }
    }

    async fn receive_messages(
        &self,
        channel: Channel,
        stream: Stream,
        address: SocketAddr,
    ) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let mut has_warned = false;
        while let Some(length) = read_length(&mut stream).await? {
            match self.peers.inbox.read(channel, &mut stream, length).await? {
                // The message is addressed to a different Raft id. This happens if another server,
                // or this one with a different data directory, used this address before.
                Ok(received) if received.message.to != self.peers.id => {
                    tracing::debug!(
                        to = received.message.to,
                        "ignored a message to another server"
                    );
                }
                Ok(received) => self.peers.inbox.deliver(received),
                Err(error) if has_warned => {
                    tracing::debug!(%error, "ignored a message from a server")
                }
                Err(error) => {
                    has_warned = true;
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

    /// Reads the first message of a connection to find out what it is for. If the peer is a server,
    /// it describes itself in that message, and this server replies with its own description. A
    /// connection for snapshots has no such message.
    async fn greet(&self, open: &mut OpenConnection) -> io::Result<Work> {
        let stream = &mut open.stream;
        let channel = match open.purpose {
            CONSENSUS => Channel::Consensus,
            REQUESTS => Channel::Requests,
            SNAPSHOTS => return Ok(Work::Snapshots),
            CLIENT_AGENTS => {
                let first = read_first(stream).await?;
                let (greeting, rest) = agent_message::decode_begin(&first).map_err(invalid)?;
                let hop = if rest.is_empty() {
                    None
                } else {
                    Some(agent_message::decode(rest).map_err(invalid)?)
                };
                return Ok(Work::Agent(FirstMessage::Greeting(greeting, hop)));
            }
            CERTIFICATES => {
                let request = agent_message::decode(&read_first(stream).await?).map_err(invalid)?;
                return Ok(Work::Agent(FirstMessage::CertificateRequest(request)));
            }
            other => return Err(invalid(format!("unknown purpose {other}"))),
        };
        if channel == Channel::Consensus {
            self.accepted_consensus.incr();
        }
        let received = self.peers.inbox.read_introduction(channel, stream).await?;
        frame::write_frame(stream, &self.peers.introduction().await).await?;
        self.peers.inbox.deliver(received);
        Ok(Work::Messages(channel))
    }
}

/// The semaphores from which a connection needs a permit during its handshake.
struct HandshakeLimits {
    per_address: Arc<Semaphore>,
    total: Arc<Semaphore>,
}

/// What an accepted connection is used for.
enum Work {
    Messages(Channel),
    Snapshots,
    Agent(FirstMessage),
}

/// Reads the first message of a client agent.
async fn read_first(stream: &mut Stream) -> io::Result<Vec<u8>> {
    let length = read_length(stream)
        .await?
        .filter(|length| *length <= FIRST_MESSAGE_BYTES_MAX);
    read_content(stream, length.ok_or(ErrorKind::InvalidData)?).await
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
}
