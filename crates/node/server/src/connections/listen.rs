//! The connections that other servers dial, and on which this server receives.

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
use super::snapshot::{SNAPSHOTS, SnapshotCopies};

/// The most connections at a time: server connections and new ones. A further one is closed.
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

/// A connection of a client agent, which waits for the answer to its first message.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    pub stream: Stream,
    pub session: Session,
    pub first: FirstMessage,
}

#[derive(Debug)]
pub(crate) enum FirstMessage {
    /// The answer is a [`agent_message::Welcome`].
    Greeting(Greeting, Option<Hop>),
    /// The answer is a certificate in PEM form, or a reason. Then the connection ends.
    CertificateRequest(Box<CertificateRequest>),
}

pub(super) struct ServerPort {
    peers: Arc<Peers>,
    snapshots: Arc<SnapshotCopies>,
    agents: mpsc::Sender<ClientConnection>,
    /// Source: Consul 2.1 documentation, "Agent telemetry reference".
    accepted: Counter,
    accepted_consensus: Counter,
}

impl ServerPort {
    pub fn new(
        peers: Arc<Peers>,
        snapshots: Arc<SnapshotCopies>,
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

    /// Accepts connections.
    pub async fn serve(self: &Arc<Self>, listener: &TcpListener) {
        let mut connections = JoinSet::new();
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        // Each connection holds the semaphore of its address.
        let mut of_addresses = HashMap::<IpAddr, Arc<Semaphore>>::new();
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
            let port = self.clone();
            let turns = [of_address.clone(), handshakes.clone()];
            connections.spawn(boxed(async move {
                if let Err(error) = port.receive(socket, address, &turns).await {
                    tracing::debug!(%address, %error, "closed a connection to the server port");
                }
            }));
        }
    }

    /// Serves a connection until it ends, or passes it on.
    async fn receive(
        &self,
        socket: TcpStream,
        address: SocketAddr,
        [of_address, of_all]: &[Arc<Semaphore>; 2],
    ) -> io::Result<()> {
        set_options(&socket)?;
        let handshake = async {
            // A silent peer needs no turn.
            socket.peek(&mut [0]).await?;
            let _turns = (of_address.acquire().await, of_all.acquire().await);
            let open = self.peers.access.accept(socket).await?;
            self.accepted.incr();
            let Some(mut open) = open else {
                return Ok(None);
            };
            self.greet(&mut open).await.map(|work| Some((open, work)))
        };
        // The connection of a Consul agent is served elsewhere.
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
                let serve = self.snapshots.serve(&mut stream, is_proven);
                session.while_allowed(Box::pin(serve)).await
            }
            // The agent tries another server if this one has no time.
            Work::Agent(first) => {
                let passed = self.agents.try_send(ClientConnection {
                    stream,
                    session,
                    first,
                });
                passed.map_err(|_| {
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
        let mut is_reported = false;
        while let Some(length) = read_length(&mut stream).await? {
            match self.peers.inbox.read(channel, &mut stream, length).await? {
                // An id belongs to one data directory: this one may have replaced another.
                Ok(received) if received.message.to != self.peers.id => {
                    tracing::debug!(
                        to = received.message.to,
                        "ignored a message to another server"
                    );
                }
                Ok(received) => self.peers.inbox.deliver(received),
                Err(error) if is_reported => {
                    tracing::debug!(%error, "ignored a message from a server")
                }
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

    /// Reads the first message of a connection, and answers that of a server. A connection for
    /// snapshots has none.
    async fn greet(&self, open: &mut OpenConnection) -> io::Result<Work> {
        let stream = &mut open.stream;
        let channel = match open.purpose {
            1 => Channel::Consensus,
            2 => Channel::Requests,
            SNAPSHOTS => return Ok(Work::Snapshots),
            CLIENT_AGENTS => {
                let first = read_first(stream).await?;
                let (greeting, rest) = agent_message::decode_begin(&first).map_err(invalid)?;
                let hop = (!rest.is_empty())
                    .then(|| agent_message::decode(rest))
                    .transpose();
                return Ok(Work::Agent(FirstMessage::Greeting(
                    greeting,
                    hop.map_err(invalid)?,
                )));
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

/// What a connection is for.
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

fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.to_string())
}
