//! The link of a client agent to its servers. It knows nothing of the agent's copies.
//!
//! [`ServerRequests`] decides which server gets a request, when it is sent again, and which
//! requests share one. This carries that out.
//! Invariant: the state is never locked while a request waits.

mod answer;
mod dialer;
mod parts;
mod traffic;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use tokio::io::{BufReader, ReadHalf, WriteHalf};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tribune_agent_core::client_agent::{
    ConnectionId, Failure, RequestKind, ServerEffect, ServerRequests, Ticket,
};
use tribune_agent_core::copies::Moment;
use tribune_agent_core::views::Confirmation;
use tribune_base::clock::{Clock, wall_ms, whole_ms};
use tribune_base::entropy::random_bytes;
use tribune_base::task::boxed;
use tribune_cluster::shared_answer::Rows;
use tribune_cluster::{ClusterError, Consistency, Contact, PendingResult};
use tribune_metrics::{Counter, Registry};
use tribune_replica::requests::Priority;
use tribune_rpc::agent_message::{AgentRead, AgentWork, Reply};
use tribune_rpc::{OpenConnection, Stream, agent_message, frame};
use tribune_state::acl::TokenRules;
use tribune_state::codec::encode_query;
use tribune_state::{Caller, Query, Source, query};

pub use self::answer::{ReadResult, ReceivedAnswer, ReceivedRows};
use self::dialer::CONNECT_TIME_MAX;
pub use self::dialer::{CLUSTER_NOT_READY, Dialer, NoCertificate, Remote};
use self::traffic::{Connection, LastContact, Receipt, Recipient, Traffic};

pub struct ServerLink {
    clock: Clock,
    pub dialer: Dialer,
    /// Runs the connections, also those that a thread of another runtime needs.
    pub runtime: Handle,
    state: Mutex<Traffic>,
    /// Wakes the timer's task if something is due earlier.
    is_due_earlier: Notify,
    /// Notified when a server is reachable after a time without any.
    pub server_returned: Notify,
    /// True once a server was reachable.
    pub has_found_server: watch::Sender<bool>,
    metrics: ClientMetrics,
}

impl ServerLink {
    pub fn new(dialer: Dialer, server_wait: Duration, metrics: &Registry) -> ServerLink {
        let requests = ServerRequests::new(server_wait, random_bytes());
        let requests = if dialer.remote.is_some() {
            requests.to_remote()
        } else {
            requests
        };
        ServerLink {
            clock: Clock::start(),
            dialer,
            runtime: Handle::current(),
            state: Mutex::new(Traffic::new(requests)),
            is_due_earlier: Notify::new(),
            server_returned: Notify::new(),
            has_found_server: watch::Sender::default(),
            metrics: ClientMetrics {
                rpc: metrics.counter("client.rpc", Vec::new()),
                rpc_failed: metrics.counter("client.rpc.failed", Vec::new()),
                rpc_exceeded: metrics.counter("client.rpc.exceeded", Vec::new()),
            },
        }
    }

    /// Passes the time and the addresses of the servers to the requests.
    pub async fn run(self: &Arc<Self>) {
        let mut servers = self.dialer.own_cluster.clone();
        let mut has_list = true;
        let mut cluster = None;
        servers.mark_changed();
        loop {
            let deadline = self.next_deadline();
            tokio::select! {
                changed = servers.changed(), if has_list => {
                    has_list = changed.is_ok();
                    let own_cluster = servers.borrow_and_update().clone();
                    let id = own_cluster.id().map(|cluster| cluster.id);
                    if std::mem::replace(&mut cluster, id) != id {
                        // The indexes of another cluster mean nothing here.
                        let contact = &mut self.state().contact;
                        (contact.seen_at, contact.shown_at) = (0, 0);
                    }
                    let (list, foreign) = (own_cluster.servers, own_cluster.foreign_addresses);
                    self.step(|it, now| it.requests.set_servers(now, list, &foreign));
                }
                () = self.is_due_earlier.notified() => {}
                () = sleep(deadline.unwrap_or_default()), if deadline.is_some() => {
                    self.step(|it, now| it.requests.tick(now));
                }
            }
        }
    }

    pub fn state(&self) -> MutexGuard<'_, Traffic> {
        lock(&self.state)
    }

    /// The time until the next tick, for which the timer's task sleeps now.
    fn next_deadline(&self) -> Option<Duration> {
        let mut state = self.state();
        state.wakes_at = state.requests.next_deadline();
        state.wakes_at.map(|at| at.saturating_sub(self.clock.now()))
    }

    /// Changes the requests, and carries out what follows.
    fn step<T>(self: &Arc<Self>, change: impl FnOnce(&mut Traffic, Duration) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state, self.clock.now());
        self.carry_out(&mut state);
        result
    }

    fn carry_out(self: &Arc<Self>, state: &mut Traffic) {
        for effect in state.requests.take_effects() {
            match effect {
                ServerEffect::Connect(id, address) => {
                    let (outgoing, frames) = mpsc::unbounded_channel();
                    let connection = self.clone().connect(id, address, frames);
                    let task = AbortOnDropHandle::new(self.runtime.spawn(boxed(connection)));
                    let connection = Connection {
                        outgoing,
                        parts: HashMap::default(),
                        _task: task,
                    };
                    state.connections.insert(id, connection);
                }
                ServerEffect::Close(id) => drop(state.connections.remove(&id)),
                ServerEffect::Send(id, request) => state.send(id, request),
                ServerEffect::AskStatus(id, number) => {
                    state.send_work(id, number, &AgentWork::Status)
                }
                ServerEffect::Cancel(id, number) => {
                    state.send_work(id, number, &AgentWork::Cancel);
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
    pub async fn request(
        self: &Arc<Self>,
        kind: RequestKind,
        work: Bytes,
    ) -> Result<ReceivedAnswer, ClusterError> {
        self.metrics.rpc.incr();
        let (caller, answer) = oneshot::channel();
        let ticket =
            self.step(|it, now| it.requests.begin(now, kind, work, Recipient::Once(caller)));
        let _active = ActiveRequest { link: self, ticket };
        let answer = answer.await.unwrap_or(Err(ClusterError::Stopping));
        if answer.is_err() {
            self.metrics.rpc_failed.incr();
        }
        answer
    }

    /// Sends work that has many answers. They end with the connection.
    pub fn stream<'a>(
        self: &'a Arc<Self>,
        work: &AgentWork,
    ) -> (mpsc::Receiver<ReceivedAnswer>, ActiveRequest<'a>) {
        let (sender, answers) = mpsc::channel(STREAM_ANSWERS_MAX);
        let work = agent_message::encode(work).into();
        let caller = Recipient::Stream(sender);
        let ticket = self.step(|it, now| it.requests.begin(now, RequestKind::Stream, work, caller));
        (answers, ActiveRequest { link: self, ticket })
    }

    /// A program gets an answer of a server: no later one may be older.
    pub fn note_shown(&self) {
        let contact = &mut self.state().contact;
        contact.shown_at = contact.seen_at;
    }

    /// The same for a view. One of an earlier process may be of another cluster.
    pub fn note_shown_at(&self, at: u64) {
        let contact = &mut self.state().contact;
        contact.shown_at = contact.shown_at.max(at.min(contact.seen_at));
    }

    /// The contact with the leader, as the last server has said it.
    pub fn contact(&self) -> Contact {
        let state = self.state();
        let LastContact {
            at,
            leader,
            last_contact_ms,
            ..
        } = state.contact;
        if state.requests.is_connected() {
            return Contact {
                known_leader: leader != 0,
                last_contact_ms,
            };
        }
        let silence = self.clock.now().saturating_sub(at.unwrap_or_default());
        Contact {
            known_leader: false,
            last_contact_ms: last_contact_ms + whole_ms(silence),
        }
    }

    pub fn admit(&self, priority: Priority, bytes: usize) -> Result<(), ClusterError> {
        let waiting = self.state().requests.bytes();
        let has_room = priority.has_room(waiting + bytes, REQUESTS_BYTES_MAX);
        if has_room {
            Ok(())
        } else {
            Err(ClusterError::Overloaded)
        }
    }

    /// Counts a request against the limit of the configuration, unless it has none.
    pub fn check_rate(&self, has_limit: bool) -> Result<(), ClusterError> {
        let now = self.clock.now();
        if !has_limit
            || self
                .state()
                .rate
                .as_mut()
                .is_none_or(|limit| limit.allows(now))
        {
            return Ok(());
        }
        self.metrics.rpc_exceeded.incr();
        Err(ClusterError::RateLimited)
    }

    /// The time and the state of the servers, for a decision about a copy.
    pub fn moment(&self) -> Moment {
        let state = self.state();
        let contact = state.contact;
        let is_connected = state.requests.is_connected();
        drop(state);
        let age = Duration::from_millis(contact.last_contact_ms);
        Moment {
            now: self.clock.now(),
            wall_ms: wall_ms(),
            heard: Confirmation {
                at: contact.at.unwrap_or_default(),
                age,
            },
            shown_at: contact.shown_at,
            is_connected,
            knows_server: is_connected || !self.dialer.own_cluster.borrow().servers.is_empty(),
        }
    }

    /// A server of an earlier version cannot read a token, and needs none.
    pub async fn with_token<T, F: Future<Output = Result<T, ClusterError>>>(
        self: &Arc<Self>,
        caller: &Caller,
        request: impl Fn(Caller) -> F,
    ) -> Result<T, ClusterError> {
        match request(caller.clone()).await {
            Err(ClusterError::UnknownRequest) if !caller.is_anonymous() => {
                let rules = self.request_rules(caller, Consistency::Stale).await;
                let has_tokens = !matches!(rules, Err(ClusterError::UnknownRequest));
                // The agent may have moved to an upgraded server meanwhile.
                request(if has_tokens {
                    caller.clone()
                } else {
                    Caller::Anonymous
                })
                .await
            }
            result => result,
        }
    }

    pub async fn request_reply(
        self: &Arc<Self>,
        kind: RequestKind,
        work: Bytes,
    ) -> Result<Arc<Reply>, ClusterError> {
        let answer = self.request(kind, work).await?;
        self.note_shown();
        match answer {
            ReceivedAnswer::Reply(reply) => Ok(reply),
            _ => Err(ClusterError::UnknownRequest),
        }
    }

    pub fn request_rules<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        consistency: Consistency,
    ) -> PendingResult<'a, Option<TokenRules>> {
        Box::pin(async move {
            let typed = query::own_rules();
            let answer = self.request_own(&typed.query, caller, consistency).await?;
            Ok(Rows::of(answer, typed.rows)?.clone())
        })
    }

    /// Returns once the status is current. A server answers that question before later ones.
    pub async fn refresh_status(self: &Arc<Self>) -> Result<(), ClusterError> {
        let read = || self.request_own(&Query::System, &Caller::Anonymous, Consistency::Stale);
        if !self.state().requests.is_connected() {
            read().await?;
        }
        self.step(|it, now| {
            it.requests.refresh_status(now);
            it.requests.tick(now);
        });
        read().await.map(drop)
    }

    /// A read for the agent itself, which ends at once without a server and is not remembered.
    pub async fn request_own(
        self: &Arc<Self>,
        query: &Query,
        caller: &Caller,
        consistency: Consistency,
    ) -> ReadResult {
        let query = encode_query(query, caller);
        let seen_at = self.state().contact.seen_at;
        self.admit(Priority::Write, query.len())?;
        let read = AgentRead {
            query,
            consistency,
            after: 0,
            seen_at,
        };
        self.request_rows(RequestKind::Stale, Source::Agent, read)
            .await?
            .decode()
            .await
    }

    pub async fn request_rows(
        self: &Arc<Self>,
        kind: RequestKind,
        source: Source,
        read: AgentRead,
    ) -> Result<Arc<ReceivedRows>, ClusterError> {
        let request = async |work| match self
            .request(kind, agent_message::encode(&work).into())
            .await?
        {
            ReceivedAnswer::Rows(rows) => Ok(rows),
            _ => Err(ClusterError::UnknownRequest),
        };
        if source == Source::Agent {
            match request(AgentWork::OwnRead(read.clone())).await {
                // The server has an earlier version.
                Err(ClusterError::UnknownRequest) => {}
                result => return result,
            }
        }
        request(AgentWork::Read(read)).await
    }

    /// Connects to a server, and exchanges messages with it until the connection ends.
    async fn connect(
        self: Arc<Self>,
        id: ConnectionId,
        address: SocketAddr,
        outgoing: mpsc::UnboundedReceiver<Vec<u8>>,
    ) {
        let opened = timeout(CONNECT_TIME_MAX, self.dialer.open(address)).await;
        let error = match opened.map_err(io::Error::from).flatten() {
            Ok(OpenConnection {
                stream, session, ..
            }) => {
                self.connected(id, address, stream.certificates().is_some());
                let (reader, writer) = tokio::io::split(stream);
                let ended = tokio::select! {
                    received = self.receive(id, reader) => received,
                    sent = send(outgoing, writer) => sent,
                    error = session.forbidden() => Err(error),
                };
                ended
                    .err()
                    .unwrap_or_else(|| io::Error::other("the server closed it"))
            }
            Err(error) => error,
        };
        self.ended(id, address, &error);
    }

    async fn receive(
        self: &Arc<Self>,
        id: ConnectionId,
        reader: ReadHalf<Stream>,
    ) -> io::Result<()> {
        let mut reader = BufReader::new(reader);
        while let Some(length) = frame::read_length(&mut reader).await? {
            let content = frame::read_content(&mut reader, length).await?;
            match self.step(|state, now| state.receive(now, id, content))? {
                Receipt::Handled => {}
                Receipt::Status => *lock(&self.dialer.refusal) = None,
                Receipt::Answer(all, result) => {
                    all.into_iter().for_each(|it| it.finish(result.clone()))
                }
            }
        }
        Ok(())
    }

    /// The datacenter of the servers, if it is another one.
    fn remote_name(&self) -> Option<&str> {
        self.dialer
            .remote
            .as_ref()
            .map(|_| self.dialer.greeting.datacenter.as_str())
    }

    /// A connection is open.
    fn connected(self: &Arc<Self>, id: ConnectionId, address: SocketAddr, has_tls: bool) {
        let datacenter = self.remote_name();
        let tls = has_tls.then_some(true);
        tracing::info!(%address, datacenter, tls, "connected to a server");
        *lock(&self.dialer.refusal) = None;
        let was_lost = std::mem::take(&mut self.state().is_loss_reported);
        self.state()
            .send_work(id, u64::MAX, &AgentWork::KnowsTokens);
        self.step(|it, now| it.requests.connected(now, id));
        self.has_found_server.send_replace(true);
        if was_lost {
            self.server_returned.notify_one();
        }
    }

    /// A connection has ended, or could not be opened.
    fn ended(self: &Arc<Self>, id: ConnectionId, address: SocketAddr, error: &io::Error) {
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
                %address, datacenter = self.remote_name(), %error,
                "no server is reachable: the agent tries all of them until one answers"
            );
        } else {
            tracing::debug!(%address, %error, "the connection to a server was closed");
        }
    }
}

/// Source: Consul 2.1 documentation, "Agent telemetry reference".
struct ClientMetrics {
    rpc: Counter,
    rpc_failed: Counter,
    rpc_exceeded: Counter,
}

/// A request that is cancelled when its caller stops waiting.
pub struct ActiveRequest<'a> {
    link: &'a Arc<ServerLink>,
    ticket: Ticket,
}

impl Drop for ActiveRequest<'_> {
    fn drop(&mut self) {
        self.link.step(|it, _| it.requests.leave(self.ticket));
    }
}

async fn send(
    mut outgoing: mpsc::UnboundedReceiver<Vec<u8>>,
    mut writer: WriteHalf<Stream>,
) -> io::Result<()> {
    while let Some(mut bytes) = outgoing.recv().await {
        while bytes.len() < WRITE_BYTES
            && let Ok(more) = outgoing.try_recv()
        {
            bytes.extend_from_slice(&more);
        }
        frame::write(&mut writer, &bytes).await?;
    }
    Ok(())
}

/// The state of a client agent is consistent even after a panic.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The maximum bytes of the requests that have no answer. Requests of a low priority are refused
/// earlier.
const REQUESTS_BYTES_MAX: usize = 64 << 20;
/// The most answers of a stream that wait for its task, which seldom waits for anything else.
const STREAM_ANSWERS_MAX: usize = 32;
/// The bytes after which short requests are sent together.
const WRITE_BYTES: usize = 64 << 10;
