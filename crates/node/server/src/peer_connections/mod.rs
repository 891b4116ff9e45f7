//! The connections between servers, on the server port. They only move messages: every decision
//! about the cluster is made in the core.
//!
//! A server sends on the connections that it dialled and receives on those that it accepted. Each
//! pair of servers has one channel for consensus and one for everything else, so that a large
//! request does not delay a heartbeat. A connection starts with an optional TLS handshake,
//! `PROTOCOL`, its channel, both ends' proofs that they know the gossip key ([`PortAccess`]), and
//! an introduction, which the accepting server answers with its own.
//!
//! Invariant: no method of [`Connections`] waits for another server.

mod inbox;
mod listen;
mod outbox;
mod peers;
mod pool;
mod snapshot;
#[cfg(test)]
mod tests;

use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tribune_base::task::{boxed, spawn_blocking, spawn_thread};
use tribune_gossip::Members;
use tribune_metrics::Registry;
use tribune_replica::ServerMessage;
use tribune_rpc::PortAccess;
use tribune_storage::Disk;

use self::inbox::{Inbox, MESSAGE_FIXED_BYTES};
use self::listen::ServerPort;
pub(crate) use self::listen::{ClientConnection, FirstMessage};
use self::peers::Peers;
use self::snapshot::SnapshotTransfers;
pub(crate) use self::snapshot::{FetchError, FetchedSnapshot, RemoteSnapshot};
use crate::job_queue::JobSender;

/// The maximum total size of the unanswered queries from other servers.
const QUERIES_BYTES_MAX: usize = 16 << 20;

/// The maximum number of threads that answer queries from other servers. The remaining threads are
/// left for this server's own clients.
const QUERY_THREADS_MAX: usize = 2;

/// How long the shutdown of the connections waits for blocking work, such as a DNS lookup.
const STOP_TIME_MAX: Duration = Duration::from_secs(1);

/// The maximum number of accepted client agents that wait to be served. Further agents must try
/// another server.
pub(crate) const AGENTS_WAITING_MAX: usize = 1024;

/// The configuration of the connections between this server and the others.
#[derive(Debug)]
pub struct RpcConfig {
    /// The listener of the server port. Incoming connections wait until this server has read its
    /// log.
    pub listener: TcpListener,
    /// The members of the gossip pool. This server connects to the servers among them.
    pub members: watch::Receiver<Members>,
    /// Becomes true once `members` contains the whole gossip pool.
    pub knows_pool: watch::Receiver<bool>,
    /// The datacenter of this server.
    pub datacenter: String,
    /// Decides who may use the server port.
    pub access: Arc<PortAccess>,
}

/// The connections of a server. Dropping this value closes them.
pub(crate) struct Connections {
    peers: Arc<Peers>,
    snapshots: Arc<SnapshotTransfers>,
    /// Limits the total size of the unanswered queries from other servers.
    queries: Arc<Semaphore>,
    /// Limits the number of threads that answer queries from other servers.
    query_threads: Arc<Semaphore>,
    /// Dropping this guard tells the connections' thread to stop.
    stop: Option<DropGuard>,
    thread: Option<JoinHandle<()>>,
}

impl Connections {
    /// Serves the listener and connects to other servers, on a thread of its own.
    ///
    /// `id` is this server's Raft id. Messages from other servers go to `replica`, and connections
    /// from client agents to `agents`. `disk` holds the snapshots, unless they are only in memory.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(
        id: u64,
        config: RpcConfig,
        replica: JobSender,
        agents: mpsc::Sender<ClientConnection>,
        registry: &Registry,
        disk: Option<Box<dyn Disk>>,
    ) -> std::io::Result<Connections> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let RpcConfig {
            listener,
            members,
            knows_pool,
            datacenter,
            access,
        } = config;
        listener.set_nonblocking(true)?;
        // After a restart all client agents reconnect at once, which needs a long accept queue.
        tribune_os::net::tcp::lengthen_backlog(&listener)?;
        let listener = {
            let _context = runtime.enter();
            tokio::net::TcpListener::from_std(listener)?
        };
        let snapshots = Arc::new(SnapshotTransfers::new(id, access.clone(), disk));
        let handle = runtime.handle().clone();
        let inbox = Inbox::new(replica);
        let peers = Arc::new(Peers::new(id, access, handle, inbox, registry));
        let port = Arc::new(ServerPort::new(
            peers.clone(),
            snapshots.clone(),
            agents,
            registry,
        ));

        let inbox_peers = peers.clone();
        runtime.spawn(boxed(async move { inbox_peers.inbox.process().await }));

        let thread_peers = peers.clone();
        let stop = CancellationToken::new();
        let thread_stop = stop.clone();
        let thread = spawn_thread("rpc", move || {
            let work = async {
                tokio::join!(
                    port.serve(&listener),
                    pool::follow_pool(&thread_peers, members, knows_pool, &datacenter)
                );
            };
            runtime.block_on(thread_stop.run_until_cancelled(work));
            runtime.shutdown_timeout(STOP_TIME_MAX);
        })?;
        Ok(Connections {
            peers,
            snapshots,
            queries: Arc::new(Semaphore::new(QUERIES_BYTES_MAX)),
            query_threads: Arc::new(Semaphore::new(QUERY_THREADS_MAX)),
            stop: Some(stop.drop_guard()),
            thread: Some(thread),
        })
    }

    /// Sends each message to the server whose Raft id it is addressed to. A message that can be
    /// neither sent nor queued at once is dropped.
    pub fn send(&self, messages: &[ServerMessage]) {
        self.peers.send(messages);
    }

    /// Answers another server's query on a thread for blocking work. If too many queries are
    /// waiting, the query is dropped, and the other server asks again. `bytes` is the size of the
    /// query.
    pub fn answer_query(
        &self,
        bytes: usize,
        answer: impl FnOnce() -> ServerMessage + Send + 'static,
    ) {
        let bytes = u32::try_from(bytes + MESSAGE_FIXED_BYTES).unwrap_or(u32::MAX);
        let Ok(memory_permit) = self.queries.clone().try_acquire_many_owned(bytes) else {
            return;
        };
        let peers = self.peers.clone();
        let threads = self.query_threads.clone();
        self.peers.runtime.spawn(boxed(async move {
            let _thread_permit = threads.acquire().await;
            let _ = spawn_blocking(move || peers.send(&[answer()])).await;
            drop(memory_permit);
        }));
    }

    /// Sets the message with which this server introduces itself on every new connection.
    pub fn introduce(&self, message: &ServerMessage) {
        self.peers.set_introduction(message);
    }

    /// Copies a snapshot from another server, and calls `done` with the result on a thread for
    /// blocking work. Only one copy runs at a time. `done` is not called if this server stops
    /// first.
    pub fn fetch_snapshot(
        &self,
        snapshot: RemoteSnapshot,
        done: impl FnOnce(Result<FetchedSnapshot, FetchError>) + Send + 'static,
    ) {
        let peers = self.peers.clone();
        let snapshots = self.snapshots.clone();
        self.peers.runtime.spawn(boxed(async move {
            let fetched = snapshots
                .fetch(snapshot, || peers.address_of(snapshot.from))
                .await;
            let _ = spawn_blocking(move || done(fetched)).await;
        }));
    }

    /// Keeps connections to these servers, given by Raft id and address, and to the servers in the
    /// gossip pool. Closes all others.
    pub fn connect(&self, servers: &[(u64, String)]) {
        self.peers.keep_listed(servers);
    }
}

impl Drop for Connections {
    /// Stops the connections' thread and waits for it, so that the port is free afterwards.
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
