//! The connections between servers, on the server port. They only move messages: every decision
//! about the cluster is made in the core.
//!
//! A server sends on the connections that it dialled and receives on those that it accepted. Each
//! pair has one for consensus and one for everything else, so that a large request does not delay a
//! heartbeat. A connection begins with TLS or without, `PROTOCOL`, its [`Channel`], the proofs of
//! both ends ([`PortAccess`]) and an introduction, which the acceptor answers with its own.
//! Invariant: no call of [`Connections`] waits for another server.

mod access;
pub(crate) mod agent_message;
mod dial;
pub(crate) mod frame;
mod listen;
mod outbox;
mod pool;
mod snapshot;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tribune_replica::{MessageBody, ServerMessage};
use tribune_storage::Disk;

pub use self::access::PortAccess;
pub(crate) use self::access::{
    CERTIFICATES, CLIENT_AGENTS, OpenConnection, ReportedAddresses, Session,
};
#[cfg(test)]
pub(crate) use self::access::{PROTOCOL, tests::access_with_old};
use self::agent_message::Greeting;
use self::dial::Peer;
use self::outbox::Outbox;
use self::snapshot::SharedDisk;
pub(crate) use self::snapshot::{FetchError, FetchedSnapshot, RemoteSnapshot};
pub(crate) use self::stream::Stream;
use crate::gossip::Members;
use crate::metrics::{Counter, Registry};
use crate::server::jobs::{JobSender, ReceivedMessage, ReplicaJob};
use crate::tls::built_in::CertificateRequest;

/// The most bytes of received messages of a channel that wait for the replica. At this limit the
/// server reads no further message, and its peers have to wait.
const INBOX_BYTES_MAX: usize = 32 << 20;

/// The maximum bytes of the queries of other servers that wait for their answers.
const QUERIES_BYTES_MAX: usize = 16 << 20;

/// The maximum number of threads that answer the queries of other servers. The clients of this
/// server need the others.
const QUERY_THREADS_MAX: usize = 2;

/// The memory of a received message besides its bytes. It bounds the number of short ones.
const MESSAGE_FIXED_BYTES: usize = 1 << 10;

/// The connections that the system holds until they are accepted. After a restart, all client
/// agents come at once.
const BACKLOG: i32 = 4096;

/// How long the end of the connections waits for blocking work, such as a look-up of a name.
const STOP_TIME_MAX: Duration = Duration::from_secs(1);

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
    Greeting(Greeting),
    /// The answer is a certificate in PEM form, or a reason. Then the connection ends.
    CertificateRequest(Box<CertificateRequest>),
}

/// The maximum number of client agents that wait until this server has time for them. Others must
/// try another server.
pub(crate) const AGENTS_WAITING_MAX: usize = 1024;

/// How a server reaches others.
#[derive(Debug)]
pub struct RpcConfig {
    /// Listens for other servers. Their connections wait until this server has read its log.
    pub listener: TcpListener,
    /// The members of the gossip pool. This server connects to the servers among them.
    pub members: watch::Receiver<Members>,
    /// True once these are all members.
    pub knows_pool: watch::Receiver<bool>,
    /// The datacenter of this server.
    pub datacenter: String,
    /// Decides who may use the port.
    pub access: Arc<PortAccess>,
}

/// The messages that a connection carries: its purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Channel {
    /// The messages of consensus.
    Consensus = 1,
    /// All other messages.
    Requests = 2,
}

impl Channel {
    fn of(body: &MessageBody) -> Channel {
        match body {
            MessageBody::Raft(_) | MessageBody::SnapshotOffer(_) => Channel::Consensus,
            _ => Channel::Requests,
        }
    }
}

/// The connections of a server. They end when this is dropped.
pub(crate) struct Connections {
    shared: Arc<Shared>,
    stop: Option<DropGuard>,
    thread: Option<JoinHandle<()>>,
}

/// The data that all connections share.
struct Shared {
    /// The Raft id of this server.
    id: u64,
    access: Arc<PortAccess>,
    runtime: Handle,
    replica: JobSender,
    /// Accepted connections of client agents.
    agents: mpsc::Sender<ClientConnection>,
    /// The introduction of this server; none until the core gives the first one.
    introduction: watch::Sender<Option<Vec<u8>>>,
    /// The servers to which messages can be sent, by their Raft ids.
    peers: Mutex<BTreeMap<u64, Peer>>,
    consensus_inbox: Arc<Semaphore>,
    requests_inbox: Arc<Semaphore>,
    /// Limits the bytes of the queries of other servers that wait for their answers.
    queries: Arc<Semaphore>,
    /// Limits the threads that answer them.
    query_threads: Semaphore,
    /// The directory of the snapshots; none if the server keeps everything in memory.
    disk: Option<SharedDisk>,
    /// Held while this server copies a snapshot.
    fetches: tokio::sync::Mutex<()>,
    metrics: RpcMetrics,
}

/// Source: Consul 2.1 documentation, "Agent telemetry reference". `dropped_messages` is our own.
struct RpcMetrics {
    accepted: Counter,
    accepted_consensus: Counter,
    dropped_messages: Counter,
}

impl Connections {
    /// Serves the listener and connects to other servers, on a thread of its own.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(
        id: u64,
        config: RpcConfig,
        replica: JobSender,
        agents: mpsc::Sender<ClientConnection>,
        registry: &Registry,
        disk: Option<Box<dyn Disk>>,
    ) -> std::io::Result<Connections> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let RpcConfig { listener, members, knows_pool, datacenter, access } = config;
        listener.set_nonblocking(true)?;
        rustix::net::listen(&listener, BACKLOG)?;
        let listener = {
            let _context = runtime.enter();
            tokio::net::TcpListener::from_std(listener)?
        };
        let shared = Arc::new(Shared {
            id,
            access,
            runtime: runtime.handle().clone(),
            replica,
            agents,
            introduction: watch::Sender::default(),
            peers: Mutex::default(),
            consensus_inbox: Arc::new(Semaphore::new(INBOX_BYTES_MAX)),
            requests_inbox: Arc::new(Semaphore::new(INBOX_BYTES_MAX)),
            queries: Arc::new(Semaphore::new(QUERIES_BYTES_MAX)),
            query_threads: Semaphore::new(QUERY_THREADS_MAX),
            disk: disk.map(|disk| Arc::new(std::sync::Mutex::new(disk))),
            fetches: tokio::sync::Mutex::default(),
            metrics: RpcMetrics {
                accepted: registry.counter("rpc.accept_conn", Vec::new()),
                accepted_consensus: registry.counter("rpc.raft_handoff", Vec::new()),
                dropped_messages: registry.counter("rpc.dropped_messages", Vec::new()),
            },
        });
        let (served, stop) = (shared.clone(), CancellationToken::new());
        let stopped = stop.clone();
        let thread = std::thread::Builder::new().name("rpc".to_owned()).spawn(move || {
            let work = async {
                tokio::join!(
                    listen::serve(&served, &listener),
                    pool::follow_pool(&served, members, knows_pool, &datacenter)
                );
            };
            runtime.block_on(stopped.run_until_cancelled(work));
            runtime.shutdown_timeout(STOP_TIME_MAX);
        })?;
        Ok(Connections { shared, stop: Some(stop.drop_guard()), thread: Some(thread) })
    }

    /// Sends messages to the servers with the Raft ids that they name. Those that cannot be sent at
    /// once or queued are dropped.
    pub fn send(&self, messages: &[ServerMessage]) {
        self.shared.send(messages);
    }

    /// Answers the query of another server on a thread for blocking work. If too many wait, drops
    /// it: the other server asks again. `bytes` is the size of the query.
    pub fn answer_query(
        &self,
        bytes: usize,
        answer: impl FnOnce() -> ServerMessage + Send + 'static,
    ) {
        let bytes = u32::try_from(bytes + MESSAGE_FIXED_BYTES).unwrap_or(u32::MAX);
        let shared = self.shared.clone();
        let Ok(queued) = shared.queries.clone().try_acquire_many_owned(bytes) else { return };
        self.shared.runtime.spawn(async move {
            let _turn = shared.query_threads.acquire().await;
            let sender = shared.clone();
            let _ = tokio::task::spawn_blocking(move || sender.send(&[answer()])).await;
            drop(queued);
        });
    }

    /// Introduces this server with this message on every new connection.
    pub fn introduce(&self, message: &ServerMessage) {
        self.shared.introduction.send_replace(Some(message.encode()));
    }

    /// Copies a snapshot from another server, and passes it or an error to `done`, on a thread for
    /// blocking work. Copies one at a time. `done` is not called if this server stops before.
    pub fn fetch_snapshot(
        &self,
        snapshot: RemoteSnapshot,
        done: impl FnOnce(Result<FetchedSnapshot, FetchError>) + Send + 'static,
    ) {
        let shared = self.shared.clone();
        self.shared.runtime.spawn(async move {
            let fetched = snapshot::fetch(&shared, snapshot).await;
            let _ = tokio::task::spawn_blocking(move || done(fetched)).await;
        });
    }

    /// Keeps connections to these servers, and to those in the gossip pool. Ends all others.
    pub fn connect(&self, servers: &[(u64, String)]) {
        let mut peers = self.shared.peers();
        let mut earlier = std::mem::take(&mut *peers);
        for (id, address) in servers {
            let known = earlier.remove(id);
            let is_found = known.as_ref().is_some_and(|peer| peer.is_found);
            let known = known.filter(|peer| peer.address == *address);
            let mut peer = known.unwrap_or_else(|| Peer::dial(&self.shared, *id, address));
            (peer.is_listed, peer.is_found) = (true, is_found);
            peers.insert(*id, peer);
        }
        self.shared.access.snapshot_readers().retain(|id| peers.contains_key(id));
        for (id, mut peer) in earlier.into_iter().filter(|(_, peer)| peer.is_found) {
            if peer.is_listed {
                // The core has forgotten it. New connections introduce both servers again.
                peer = Peer::dial(&self.shared, id, &peer.address);
                peer.is_found = true;
            }
            peers.insert(id, peer);
        }
    }
}

impl Drop for Connections {
    /// Waits for the end of the thread, after which the port is free.
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn send(&self, messages: &[ServerMessage]) {
        let peers = self.peers();
        let outbox = |message: &ServerMessage| {
            peers.get(&message.to).map(|peer| peer.outbox(Channel::of(&message.body)))
        };
        for message in messages {
            if matches!(message.body, MessageBody::SnapshotOffer(_)) {
                self.access.snapshot_readers().insert(message.to);
            }
            if !outbox(message).is_some_and(|outbox| outbox.push(&message.encode())) {
                self.metrics.dropped_messages.incr();
            }
        }
        // One write sends all messages to a server.
        messages.iter().filter_map(outbox).for_each(Outbox::flush);
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<u64, Peer>> {
        // The map is consistent even after a panic.
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn inbox(&self, channel: Channel) -> &Arc<Semaphore> {
        match channel {
            Channel::Consensus => &self.consensus_inbox,
            Channel::Requests => &self.requests_inbox,
        }
    }

    /// The bytes that introduce this server, once the core has given them.
    async fn introduction(&self) -> Vec<u8> {
        let mut introduction = self.introduction.subscribe();
        let known = introduction.wait_for(Option::is_some).await;
        known.ok().and_then(|known| known.clone()).unwrap_or_default()
    }

    /// Ends the connections to the servers that are at none of these addresses, unless the core
    /// lists them.
    fn keep_found(&self, addresses: &BTreeSet<SocketAddr>) {
        let mut peers = self.peers();
        for peer in peers.values_mut().filter(|peer| peer.is_found) {
            let address = peer.address.parse();
            peer.is_found = address.is_ok_and(|address| addresses.contains(&address));
        }
        peers.retain(|_, peer| peer.is_listed || peer.is_found);
    }

    /// Adds a server that has answered at an address. Another one that answered there before is
    /// gone, unless the core still lists it.
    fn add_found(self: &Arc<Shared>, id: u64, address: &str) {
        let mut peers = self.peers();
        for (_, peer) in peers.iter_mut().filter(|(known, _)| **known != id) {
            peer.is_found &= peer.address != address;
        }
        peers.retain(|_, peer| peer.is_listed || peer.is_found);
        if id != self.id {
            let dial = || Peer::dial(self, id, address);
            peers.entry(id).or_insert_with(dial).is_found = true;
        }
    }

    /// Passes the introduction of another server to the replica.
    fn meet(&self, received: ReceivedMessage) {
        self.replica.send(ReplicaJob::Received(received));
    }
}
