//! A client agent: it holds no replicated data, and sends each request to a server.
//!
//! [`ServerRequests`] decides which server gets a request, when it is sent again, and which
//! requests share one. This carries that out, and keeps views and answers, also for the time
//! without a server.
//! Invariant: the state is never locked while a request waits.

mod answers;
mod cluster;
mod connection;
mod frames;
mod keepers;
mod memory;
mod reads;
mod receive;
mod rights;
mod servers;
#[cfg(test)]
mod tests;
mod views;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tribune_agent_core::client_agent::{
    ConnectionId, Failure, RequestKind, ServerEffect, ServerRequests, Ticket,
};
use tribune_replica::clusters::OwnCluster;
use tribune_replica::requests::RateLimit;

use self::answers::Answers;
use self::connection::ReceivedAnswer;
use self::frames::{send, send_work};
pub use self::keepers::KeeperConfig;
use self::memory::FollowedQueries;
pub use self::rights::{DownPolicy, RightsCache};
pub use self::servers::{PoolChanges, follow_pool};
use self::views::AgentViews;
pub use self::views::ViewsConfig;
use crate::clock::{Clock, whole_ms};
use crate::cluster::{ClusterError, Contact, Status};
use crate::entropy::{random_bytes, random_u64};
use crate::feed::Feeds;
use crate::metrics::{Counter, Registry};
use crate::rpc::PortAccess;
use crate::rpc::agent_message::{self, AgentWork, Greeting};
use crate::tls::built_in::CertificateRequest;

/// The configuration of a client agent.
#[derive(Debug)]
pub struct ClientAgentConfig {
    /// The datacenter.
    pub datacenter: String,
    /// The name of its node.
    pub node: String,
    /// The maximum time that a request waits for a server.
    pub server_wait: Duration,
    /// Proves to servers that this agent may use their port.
    pub access: Arc<PortAccess>,
    /// The registry for its metrics.
    pub metrics: Registry,
    pub rights: RightsCache,
    pub views: ViewsConfig,
}

/// A running client agent. A clone is cheap.
#[derive(Clone)]
pub struct ClientAgent {
    shared: Arc<Shared>,
}

struct Shared {
    clock: Clock,
    access: Arc<PortAccess>,
    greeting: Greeting,
    /// Runs the connections, also those that a thread of another runtime needs.
    runtime: Handle,
    state: Mutex<State>,
    /// Wakes the timer's task if something is due earlier.
    is_due_earlier: Notify,
    /// Notified when a server is reachable after a time without any.
    server_returned: Notify,
    /// The last server that had the data of another cluster.
    foreign_server: watch::Sender<Option<SocketAddr>>,
    /// True once a server was reachable.
    has_found_server: watch::Sender<bool>,
    /// What the servers have reported of the cluster.
    known: Mutex<KnownCluster>,
    /// The cluster of this agent, and its servers.
    own_cluster: watch::Receiver<OwnCluster>,
    copies: Copies,
    rights: RightsCache,
    /// Cancelled when the agent is about to stop, to end all waiting queries.
    ending: CancellationToken,
    metrics: ClientMetrics,
}

/// What the agent has of the data of its cluster.
struct Copies {
    views: AgentViews,
    answers: Mutex<Answers>,
    followed: Mutex<FollowedQueries>,
    feeds: Feeds,
    keepers: keepers::Keepers,
}

struct State {
    requests: ServerRequests<Caller>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// When the timer's task wakes.
    wakes_at: Option<Duration>,
    contact: LastContact,
    /// True once the log says that no server is reachable.
    is_loss_reported: bool,
    /// The limit on the requests of this agent.
    rate: Option<RateLimit>,
}

/// Gets the answer to a request.
enum Caller {
    Once(oneshot::Sender<Result<ReceivedAnswer, ClusterError>>),
    /// It ends when this is dropped.
    Stream(mpsc::Sender<ReceivedAnswer>),
}

impl Caller {
    fn finish(self, result: Result<ReceivedAnswer, ClusterError>) {
        if let Caller::Once(caller) = self {
            // The client may have disconnected.
            let _ = caller.send(result);
        }
    }
}

/// A connection to a server. Dropping it ends it.
struct Connection {
    /// Frames to send. The limit on all requests also limits them.
    outgoing: mpsc::UnboundedSender<Vec<u8>>,
    /// The begins of long answers.
    parts: BTreeMap<u64, Vec<u8>>,
    _task: AbortOnDropHandle<()>,
}

/// The last message of a server.
#[derive(Clone, Copy, Debug, Default)]
struct LastContact {
    /// When it came; none if there was none.
    at: Option<Duration>,
    /// The Raft id of the leader, and the silence of the leader.
    leader: u64,
    last_contact_ms: u64,
    /// The newest state that this agent may have seen.
    seen_at: u64,
    /// The newest one that a program may have seen. A view must have it before it answers.
    shown_at: u64,
}

/// What the servers have reported of the cluster.
#[derive(Clone, Debug, Default)]
struct KnownCluster {
    /// Why a server does not accept this agent.
    refusal: Option<String>,
    /// The Raft id of the leader at that time.
    leader: u64,
    status: Status,
}

/// Source: Consul 2.1 documentation, "Agent telemetry reference".
struct ClientMetrics {
    rpc: Counter,
    rpc_failed: Counter,
    rpc_exceeded: Counter,
}

/// The maximum bytes of the requests that have no answer. Requests of a low priority are refused
/// earlier.
const REQUESTS_BYTES_MAX: usize = 64 << 20;

/// The most answers of a stream that wait for its task, which seldom waits for anything else.
const STREAM_ANSWERS_MAX: usize = 32;

/// A request that is cancelled when its caller stops waiting.
struct ActiveRequest<'a> {
    shared: &'a Arc<Shared>,
    ticket: Ticket,
}

impl Drop for ActiveRequest<'_> {
    fn drop(&mut self) {
        self.shared.step(|requests, _| requests.leave(self.ticket));
    }
}

impl ClientAgent {
    /// Starts an agent that uses the servers of this cluster, also when they change. `run` must be
    /// polled as long as the agent is in use.
    pub fn start(
        config: ClientAgentConfig,
        own_cluster: watch::Receiver<OwnCluster>,
    ) -> (ClientAgent, impl Future<Output = ()> + Send + 'static) {
        let ClientAgentConfig { datacenter, node, server_wait, access, metrics, rights, views } =
            config;
        let greeting = Greeting { process: random_u64(), node, datacenter };
        let shared = Arc::new(Shared {
            clock: Clock::start(),
            access,
            greeting,
            runtime: Handle::current(),
            state: Mutex::new(State {
                requests: ServerRequests::new(server_wait, random_bytes()),
                connections: BTreeMap::new(),
                wakes_at: None,
                contact: LastContact::default(),
                is_loss_reported: false,
                rate: None,
            }),
            is_due_earlier: Notify::new(),
            server_returned: Notify::new(),
            foreign_server: watch::Sender::default(),
            has_found_server: watch::Sender::default(),
            known: Mutex::default(),
            own_cluster: own_cluster.clone(),
            copies: Copies {
                views: AgentViews::open(views),
                answers: Mutex::default(),
                followed: Mutex::default(),
                feeds: Feeds::default(),
                keepers: keepers::Keepers::default(),
            },
            ending: CancellationToken::new(),
            metrics: ClientMetrics {
                rpc: metrics.counter("client.rpc", Vec::new()),
                rpc_failed: metrics.counter("client.rpc.failed", Vec::new()),
                rpc_exceeded: metrics.counter("client.rpc.exceeded", Vec::new()),
            },
            rights,
        });
        views::register_gauges(&shared, &metrics);
        let parts = (run(shared.clone(), own_cluster), views::maintain(shared.clone()));
        let run = async { tokio::join!(parts.0, parts.1).0 };
        (ClientAgent { shared }, run)
    }

    /// Ends all waiting queries, and lets no other wait. To be called before the agent stops.
    pub fn end_blocking_queries(&self) {
        self.shared.ending.cancel();
    }

    /// Takes part in the keepers of the pool, as long as the future is polled.
    pub fn follow_keepers(&self, config: KeeperConfig) -> impl Future<Output = ()> + use<> {
        keepers::run(self.clone(), config)
    }

    /// Saves its views for the next start.
    pub async fn save_views(&self) {
        views::save(&self.shared).await;
    }

    /// Asks one server after the other for a certificate, once there are any.
    ///
    /// # Errors
    /// Why none gives one.
    pub async fn request_certificate(
        &self,
        request: &CertificateRequest,
    ) -> Result<String, String> {
        connection::request_certificate(&self.shared, request).await
    }

    /// Waits until a server was reachable for the first time.
    pub async fn server_found(&self) {
        // The sender exists as long as this agent.
        let _ = self.shared.has_found_server.subscribe().wait_for(|has_found| *has_found).await;
    }

    /// Waits until a server is reachable after a time without any.
    pub async fn server_returned(&self) {
        self.shared.server_returned.notified().await;
    }

    /// Servers that the pool lists for this agent's cluster, although they have other data.
    pub fn foreign_servers(&self) -> watch::Receiver<Option<SocketAddr>> {
        self.shared.foreign_server.subscribe()
    }
}

/// Passes the time and the addresses of the servers to the requests.
async fn run(shared: Arc<Shared>, mut servers: watch::Receiver<OwnCluster>) {
    let (mut has_list, mut cluster) = (true, None);
    servers.mark_changed();
    loop {
        let deadline = shared.next_deadline();
        tokio::select! {
            changed = servers.changed(), if has_list => {
                has_list = changed.is_ok();
                let own_cluster = servers.borrow_and_update().clone();
                let id = own_cluster.id().map(|cluster| cluster.id);
                if std::mem::replace(&mut cluster, id) != id {
                    // The indexes of another cluster mean nothing here.
                    let contact = &mut shared.state().contact;
                    (contact.seen_at, contact.shown_at) = (0, 0);
                }
                let (list, foreign) = (own_cluster.servers, own_cluster.foreign_addresses);
                shared.step(|requests, now| requests.set_servers(now, list, &foreign));
            }
            () = shared.is_due_earlier.notified() => {}
            () = sleep(deadline.unwrap_or_default()), if deadline.is_some() => {
                shared.step(ServerRequests::tick);
            }
        }
    }
}

impl Shared {
    fn known(&self) -> MutexGuard<'_, KnownCluster> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn answers(&self) -> MutexGuard<'_, Answers> {
        self.copies.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn followed(&self) -> MutexGuard<'_, FollowedQueries> {
        self.copies.followed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The state is consistent even after a panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time until the next tick, for which the timer's task sleeps now.
    fn next_deadline(&self) -> Option<Duration> {
        let mut state = self.state();
        state.wakes_at = state.requests.next_deadline();
        state.wakes_at.map(|at| at.saturating_sub(self.clock.now()))
    }

    /// Changes the requests, and carries out what follows.
    fn step<T>(
        self: &Arc<Shared>,
        change: impl FnOnce(&mut ServerRequests<Caller>, Duration) -> T,
    ) -> T {
        let mut state = self.state();
        let result = change(&mut state.requests, self.clock.now());
        self.carry_out(&mut state);
        result
    }

    fn carry_out(self: &Arc<Shared>, state: &mut State) {
        for effect in state.requests.take_effects() {
            match effect {
                ServerEffect::Connect(id, address) => {
                    let (outgoing, frames) = mpsc::unbounded_channel();
                    let connection = connection::run(self.clone(), id, address, frames);
                    let task = AbortOnDropHandle::new(self.runtime.spawn(connection));
                    let connection = Connection { outgoing, parts: BTreeMap::new(), _task: task };
                    state.connections.insert(id, connection);
                }
                ServerEffect::Close(id) => drop(state.connections.remove(&id)),
                ServerEffect::Send(id, request) => send(state, id, request),
                ServerEffect::AskStatus(id, number) => {
                    send_work(state, id, number, &AgentWork::Status)
                }
                ServerEffect::Cancel(id, number) => {
                    send_work(state, id, number, &AgentWork::Cancel);
                    if let Some(connection) = state.connections.get_mut(&id) {
                        connection.parts.remove(&number);
                    }
                }
                ServerEffect::Fail(caller, failure) => {
                    let error = match failure {
                        Failure::Unreachable => ClusterError::NoLeader,
                        Failure::Lost => ClusterError::LeadershipLost,
                    };
                    caller.finish(Err(error));
                }
            }
        }
        let next = state.requests.next_deadline();
        if next.is_some_and(|next| state.wakes_at.is_none_or(|wakes_at| next < wakes_at)) {
            state.wakes_at = next;
            self.is_due_earlier.notify_one();
        }
    }

    /// Sends work to a server, and waits for the answer.
    async fn request(
        self: &Arc<Shared>,
        kind: RequestKind,
        work: Bytes,
    ) -> Result<ReceivedAnswer, ClusterError> {
        self.metrics.rpc.incr();
        let (caller, answer) = oneshot::channel();
        let ticket =
            self.step(|requests, now| requests.begin(now, kind, work, Caller::Once(caller)));
        let _active = ActiveRequest { shared: self, ticket };
        let answer = answer.await.unwrap_or(Err(ClusterError::Stopping));
        if answer.is_err() {
            self.metrics.rpc_failed.incr();
        }
        answer
    }

    /// Sends work that has many answers. They end with the connection.
    fn stream<'a>(
        self: &'a Arc<Shared>,
        work: &AgentWork,
    ) -> (mpsc::Receiver<ReceivedAnswer>, ActiveRequest<'a>) {
        let (sender, answers) = mpsc::channel(STREAM_ANSWERS_MAX);
        let (work, caller) = (agent_message::encode(work).into(), Caller::Stream(sender));
        let ticket =
            self.step(|requests, now| requests.begin(now, RequestKind::Stream, work, caller));
        (answers, ActiveRequest { shared: self, ticket })
    }

    /// A program gets an answer of a server: no later one may be older.
    fn note_shown(&self) {
        let contact = &mut self.state().contact;
        contact.shown_at = contact.seen_at;
    }

    /// The same for a view. One of an earlier process may be of another cluster.
    fn note_shown_at(&self, at: u64) {
        let contact = &mut self.state().contact;
        contact.shown_at = contact.shown_at.max(at.min(contact.seen_at));
    }

    /// A connection is open.
    fn connected(self: &Arc<Shared>, id: ConnectionId, address: SocketAddr, has_tls: bool) {
        tracing::info!(%address, tls = has_tls.then_some(true), "connected to a server");
        self.known().refusal = None;
        let was_lost = std::mem::take(&mut self.state().is_loss_reported);
        send_work(&self.state(), id, u64::MAX, &AgentWork::KnowsTokens);
        self.step(|requests, now| requests.connected(now, id));
        self.has_found_server.send_replace(true);
        if was_lost {
            self.server_returned.notify_one();
        }
    }

    /// A connection has ended, or could not be opened.
    fn ended(self: &Arc<Shared>, id: ConnectionId, address: SocketAddr, error: &io::Error) {
        let is_unreachable = {
            let mut state = self.state();
            state.requests.closed(self.clock.now(), id);
            self.carry_out(&mut state);
            // Drop the connection last: that ends the task which runs this.
            let is_unreachable = state.requests.is_unreachable();
            let _ = state.connections.remove(&id);
            is_unreachable && !std::mem::replace(&mut state.is_loss_reported, is_unreachable)
        };
        if is_unreachable {
            tracing::warn!(
                %address, %error,
                "no server is reachable: the agent tries all of them until one answers"
            );
        } else {
            tracing::debug!(%address, %error, "the connection to a server has ended");
        }
    }

    /// The contact with the leader, as the last server has said it.
    fn contact(&self) -> Contact {
        let state = self.state();
        let LastContact { at, leader, last_contact_ms, .. } = state.contact;
        if state.requests.is_connected() {
            return Contact { known_leader: leader != 0, last_contact_ms };
        }
        let silence = self.clock.now().saturating_sub(at.unwrap_or_default());
        Contact { known_leader: false, last_contact_ms: last_contact_ms + whole_ms(silence) }
    }
}
