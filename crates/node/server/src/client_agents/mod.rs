//! Serves client agents. Their requests are handled like those of this server's own clients.
//!
//! One connection carries many requests at a time. A long answer is sent in parts, so that other
//! answers can be sent in between. `AgentConnection` reads the requests and spawns a task for each,
//! in which a `RequestHandler` does the work and sends the answer. A request first reserves memory
//! from budgets, which are semaphores with one permit per byte.
//!
//! Invariant: excess requests are refused, never left unread. So an agent can always get the status
//! of the server, however many requests it and other agents have sent.

pub(super) mod accepted;
mod frames;
mod memory;
mod streams;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use tokio::io::{BufReader, ReadHalf, WriteHalf};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tribune_base::task::{BoxFuture, spawn_blocking};
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{Cluster, ClusterError, ClusterStatus as _, Consistency, Read, Wait, Write};
use tribune_replica::blocking_reads::{Priority, ServerAccess};
use tribune_rpc::agent_message::{
    AgentRead, AgentRequest, AgentWork, AnswerHead, Content, PART_BYTES, Reply,
};
use tribune_rpc::{Stream, agent_message, frame};
use tribune_state::codec::decode_query;
use tribune_state::stamp::Origin;
use tribune_state::{Caller, Command, Index, Outcome, Query, Source};

use self::frames::Frames;
pub(super) use self::memory::AgentsMemory;
use super::Server;
use super::access::known_permissions;
use super::federation_driver::writes::WriteSender;
use crate::backup_export::AgentExports;

/// The maximum number of client agents that one server serves. Further agents must use another
/// server.
pub(super) const AGENTS_MAX: usize = 8192;

/// The maximum total size of one agent's unanswered requests. Low-priority requests are refused
/// before this limit is reached.
const AGENT_BYTES_MAX: usize = 16 << 20;

/// The bytes that each request takes from its agent's memory budget, on top of its encoded size.
/// This limits how many small requests can be pending.
const REQUEST_FIXED_BYTES: usize = 1 << 10;

/// The bytes that each blocking query takes from its agent's memory budget, on top of its encoded
/// size. This limits how many blocking queries one agent can have waiting.
const WAIT_FIXED_BYTES: usize = 4 << 10;

/// The time within which a request must arrive completely, once its length has been read.
const ARRIVAL_TIME_MAX: Duration = Duration::from_secs(30);

/// How often the cluster's status is attached to the changes that are streamed to an agent. This is
/// less than half of the agent's polling interval, so the agent need not ask for the status.
const STATUS_INTERVAL_S: u64 = 2;

/// A read's `after` is the index that the agent already has, or this value if it does not block.
const NO_WAIT: u64 = 0;

/// The state of one connected client agent, which the tasks of all its requests share.
struct Agent {
    server: Server,
    /// A random id of the agent's process. Together with a request's number it identifies a write,
    /// so that a retry is not applied twice.
    process: u64,
    address: IpAddr,
    /// The memory budgets that all agents share.
    memory: AgentsMemory,
    /// The memory budget for this agent's unanswered requests, with one permit per byte.
    requests: Arc<Semaphore>,
    /// The memory budget for this agent's subscriptions to changes, with one permit per byte.
    streams: Arc<Semaphore>,
    /// Lets the agent receive only one long answer at a time, since it may read slowly.
    long_answer: Semaphore,
    /// The backups that this agent is downloading.
    exports: AgentExports,
    /// False if the agent runs an older version of Tribune that does not support ACLs.
    knows_tokens: AtomicBool,
    /// Notified when the agent asks for the server's status.
    asked_status: Notify,
    /// When this server last sent the cluster's status to the agent along with streamed changes, in
    /// seconds since the server started. Sending the two together saves the agent from polling for
    /// the status.
    status_attached_at_s: AtomicU64,
    /// The sending side of the connection.
    frames: Frames<WriteHalf<Stream>>,
    /// Cancelled when this server can no longer carry out requests. That closes the connection, so
    /// that the agent switches to another server.
    stopping: CancellationToken,
}

/// The memory reserved for a request, which is released when this value is dropped.
struct RequestMemory {
    _from_agent_budget: OwnedSemaphorePermit,
    /// The request's share of the memory limit for the requests of all client agents together. It
    /// is `None` for a blocking query, because the server has a separate limit for those.
    _from_shared_budget: Option<OwnedSemaphorePermit>,
}

impl Agent {
    /// Reserves memory for a request. Returns `None` if that would exceed this agent's memory
    /// limit, or the limit for all agents together.
    fn reserve(&self, work: &AgentWork, bytes: usize) -> Option<RequestMemory> {
        let is_blocking = match work {
            AgentWork::Read(read) | AgentWork::OwnRead(read) => read.after != NO_WAIT,
            _ => false,
        };
        let fixed = if is_blocking {
            WAIT_FIXED_BYTES
        } else {
            REQUEST_FIXED_BYTES
        };
        let bytes = u32::try_from(bytes + fixed).ok()?;
        let agent_permit = self.requests.clone().try_acquire_many_owned(bytes).ok()?;
        let shared_permit = if is_blocking {
            None
        } else {
            let shared_budget = self.memory.requests.clone();
            Some(shared_budget.try_acquire_many_owned(bytes).ok()?)
        };
        Some(RequestMemory {
            _from_agent_budget: agent_permit,
            _from_shared_budget: shared_permit,
        })
    }

    /// Refuses a request if the agent's unanswered requests already use too much memory. The lower
    /// the `priority` of the request, the sooner it is refused. Only reads and writes are checked
    /// here. Other requests have only the hard limit of `reserve`.
    fn admit(&self, priority: Priority) -> Result<(), ClusterError> {
        let used = AGENT_BYTES_MAX - self.requests.available_permits();
        if priority.has_room(used, AGENT_BYTES_MAX) {
            Ok(())
        } else {
            Err(ClusterError::Overloaded)
        }
    }
}

/// The receiving side of a client agent's connection, with the requests that are in progress.
struct AgentConnection {
    agent: Arc<Agent>,
    /// The tasks that carry out requests. Each task returns the number of its request.
    tasks: JoinSet<u64>,
    /// The running tasks by request number, so that the agent can cancel a request.
    running: HashMap<u64, AbortHandle>,
}

/// Serves an accepted client agent until its connection closes. `process` is the process id from
/// the agent's greeting.
pub(super) async fn serve_agent(
    server: Server,
    memory: AgentsMemory,
    stream: Stream,
    process: u64,
) -> io::Result<()> {
    let address = stream.peer_ip()?;
    let (reader, writer) = tokio::io::split(stream);
    let (frames, outgoing) = Frames::new(writer);
    let stopping = CancellationToken::new();
    let agent = Agent {
        server,
        process,
        address,
        memory,
        requests: Arc::new(Semaphore::new(AGENT_BYTES_MAX)),
        streams: Arc::new(Semaphore::new(streams::AGENT_STREAMS_BYTES_MAX)),
        long_answer: Semaphore::new(1),
        knows_tokens: AtomicBool::new(false),
        asked_status: Notify::new(),
        status_attached_at_s: AtomicU64::new(0),
        exports: AgentExports::default(),
        frames,
        stopping: stopping.clone(),
    };
    let agent = Arc::new(agent);
    let mut connection = AgentConnection {
        agent: agent.clone(),
        tasks: JoinSet::new(),
        running: HashMap::default(),
    };
    tokio::select! {
        received = connection.receive(reader) => received,
        sent = agent.frames.write(outgoing) => sent,
        () = send_status_on_change(agent.clone()) => Ok(()),
        () = stopping.cancelled() => Ok(()),
    }
}

/// Sends the status whenever the leader changes, so that an idle agent never reports a dead leader.
/// This starts only after the agent has asked for the status once, because a connection that was
/// opened for a single call expects nothing but its answer.
async fn send_status_on_change(agent: Arc<Agent>) {
    let mut news = agent.server.shared.agents.news.subscribe();
    agent.asked_status.notified().await;
    let handler = RequestHandler {
        agent,
        number: agent_message::UNSOLICITED,
    };
    while news.changed().await.is_ok() {
        handler.reply_status().await;
    }
}

impl AgentConnection {
    /// Reads requests and starts them, until the connection closes.
    async fn receive(&mut self, reader: ReadHalf<Stream>) -> io::Result<()> {
        let mut reader = BufReader::new(reader);
        while let Some(length) = frame::read_length(&mut reader).await? {
            let content = self.agent.memory.read(&mut reader, length);
            let content = timeout(ARRIVAL_TIME_MAX, content).await??;
            let request = agent_message::decode(&content).map_err(io::Error::other)?;
            self.forget_finished_tasks();
            self.start(request).await;
        }
        Ok(())
    }

    fn forget_finished_tasks(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            if let Ok(number) = ended {
                self.running.remove(&number);
            }
        }
    }

    /// Begins to handle one request from the client agent. A quick request, such as a cancellation
    /// or a question about the server's status, is handled right here. Reads, writes, subscriptions
    /// and other slow work each run in a new task.
    async fn start(&mut self, request: AgentRequest) {
        let AgentRequest {
            number,
            answered,
            remaining_ms,
            work,
        } = request;
        let handler = RequestHandler {
            agent: self.agent.clone(),
            number,
        };
        let bytes = work.len();
        let work = agent_message::decode::<AgentWork>(&work);
        // A write that another datacenter has forwarded must not be forwarded again. The variant of
        // `AgentWork` is the only sign of who sent a write. So note the sender here, before
        // `with_caller_and_origin` converts all writes to the same variant.
        let sender = work.as_ref().map_or(WriteSender::Client, write_sender);

        let work = match work {
            Err(_) => return handler.fail(ClusterError::UnknownRequest).await,
            Ok(AgentWork::Cancel) => {
                if let Some(task) = self.running.remove(&number) {
                    task.abort();
                }
                return;
            }
            Ok(AgentWork::Status) => {
                self.agent.asked_status.notify_one();
                return handler.reply_status().await;
            }
            Ok(AgentWork::KnowsTokens) => {
                self.agent.knows_tokens.store(true, Ordering::Relaxed);
                return;
            }
            Ok(AgentWork::Follow { query, wants_seals }) => {
                let task = self.tasks.spawn(streams::run(handler, query, wants_seals));
                self.running.insert(number, task);
                return;
            }
            Ok(work) => {
                // The agent will not retry a write whose number is at most `answered`, so the
                // servers can forget the results of those writes.
                let own_origin = Origin {
                    process: self.agent.process,
                    sequence: number,
                    answered,
                };
                with_caller_and_origin(work, own_origin)
            }
        };

        let Some(reservation) = self.agent.reserve(&work, bytes) else {
            return handler.fail(ClusterError::Overloaded).await;
        };
        let remaining = Duration::from_millis(remaining_ms);
        let task = self.tasks.spawn(async move {
            handler.run(work, sender, remaining, reservation).await;
            number
        });
        self.running.insert(number, task);
    }
}

/// Tells from the variant in which a write has arrived who sent it.
///
/// A server in a secondary datacenter normally forwards writes as `WriteIfOwner`. `WriteOf` is the
/// variant of earlier versions. A client agent sends `Write`.
fn write_sender(work: &AgentWork) -> WriteSender {
    match work {
        AgentWork::WriteOf(..) => WriteSender::EarlierSecondary,
        AgentWork::WriteIfOwner(..) => WriteSender::Secondary,
        _ => WriteSender::Client,
    }
}

/// Fills in the defaults of a request, so that later code has fewer variants to handle.
///
/// - `Signal` and `Export` carry no ACL token. They become `SignalOf` and `ExportOf` with an
///   anonymous caller.
/// - Every write becomes `WriteOf`, which includes an `Origin`: the id that keeps a retried write
///   from being applied twice. A write that has no `Origin` yet gets `own_origin`.
fn with_caller_and_origin(work: AgentWork, own_origin: Origin) -> AgentWork {
    match work {
        AgentWork::Signal(signal) => AgentWork::SignalOf(Caller::Anonymous, signal),
        AgentWork::Export(id, step) => AgentWork::ExportOf(Caller::Anonymous, id, step),
        AgentWork::Write(command, write) => AgentWork::WriteOf(own_origin, command, write),
        AgentWork::WriteIfOwner(origin, command, write) => {
            AgentWork::WriteOf(origin.unwrap_or(own_origin), command, write)
        }
        other => other,
    }
}

/// Carries out one request of a client agent, and sends the answer under the request's number.
#[derive(Clone)]
struct RequestHandler {
    agent: Arc<Agent>,
    number: u64,
}

impl RequestHandler {
    /// Carries out `work`, and answers it. `remaining` is how much longer the agent will wait.
    ///
    /// A client agent must not gain a server's privileges by sending `Caller::Server` in place of a
    /// token. So each `Caller` in `work` is passed through `of_client_agent`, which turns that
    /// value into `Caller::Anonymous`.
    async fn run(
        self,
        work: AgentWork,
        sender: WriteSender,
        remaining: Duration,
        reservation: RequestMemory,
    ) {
        match work {
            // The variants in this arm never get here. `AgentConnection::start` handles some of
            // them itself, and replaces the others with equivalent variants that later arms handle.
            AgentWork::Cancel
            | AgentWork::Status
            | AgentWork::KnowsTokens
            | AgentWork::Follow { .. }
            | AgentWork::Write(..)
            | AgentWork::WriteIfOwner(..)
            | AgentWork::Signal(_)
            | AgentWork::Export(..) => {}
            AgentWork::WhyNoLeader => {
                let cause = self.agent.server.why_no_leader().await;
                self.reply(&Reply::NoLeader(cause)).await;
            }
            AgentWork::Login(login) => {
                let outcome = timeout(remaining, self.agent.server.login(*login)).await;
                self.finish(outcome, Reply::Login).await;
            }
            AgentWork::Call(caller, call) => {
                let call = self.agent.server.call(call, caller.of_client_agent());
                self.finish(timeout(remaining, call).await, Reply::Called)
                    .await;
            }
            AgentWork::Read(read) => self.read(read, Source::Http, remaining, reservation).await,
            // The agent makes this read for its own needs, so it is exempt from rate limits.
            AgentWork::OwnRead(read) => {
                self.read(read, Source::Agent, remaining, reservation).await
            }
            // `AgentConnection::start` has already converted the other kinds of write to this
            // variant.
            AgentWork::WriteOf(origin, command, mut write) => {
                write.caller = write.caller.of_client_agent();
                write.client = Some(self.agent.address);
                let writing = self.write(command, write, origin, sender, reservation);
                self.finish(timeout(remaining, writing).await, Reply::Written)
                    .await;
            }
            AgentWork::ExportOf(caller, id, step) => {
                let caller = caller.of_client_agent();
                let answer = self
                    .agent
                    .exports
                    .answer(&self.agent.server, id, step, &caller);
                self.finish(timeout(remaining, answer).await, |reply| reply)
                    .await;
            }
            AgentWork::SignalOf(caller, signal) => {
                let server = self.agent.server.clone();
                let caller = caller.of_client_agent();
                let change = until_done(
                    async move { server.signal(signal, caller).await },
                    reservation,
                );
                self.finish(timeout(remaining, change).await, Reply::Signalled)
                    .await;
            }
        }
    }

    async fn read(
        &self,
        request: AgentRead,
        source: Source,
        remaining: Duration,
        reservation: RequestMemory,
    ) {
        let AgentRead {
            query,
            consistency,
            after,
            seen_at,
        } = request;
        let Ok((query, caller)) = decode_query(&query) else {
            return self.fail(ClusterError::UnknownRequest).await;
        };
        let after = Index(after);
        let caller = caller.of_client_agent();
        let is_blocking = after.0 != NO_WAIT;
        let wait = is_blocking.then_some(Wait {
            index: after,
            max: remaining,
        });
        let client = Some(self.agent.address);
        let read = Read {
            consistency,
            wait,
            source,
            client,
            ..Read::of(&caller)
        };

        // Compare the caller's permissions before and after a blocking query. If they have changed,
        // send the full answer, because it may contain different rows even though its index is the
        // same.
        let permissions = || {
            if is_blocking {
                known_permissions(&self.agent.server, &caller)
            } else {
                None
            }
        };
        let permissions_before = permissions();
        // A blocking query has its own deadline in `wait`, and still answers when that passes.
        let time_max = if is_blocking {
            Duration::MAX
        } else {
            remaining
        };
        let Ok(result) = timeout(time_max, self.ask(query, read, seen_at)).await else {
            // The agent has stopped waiting.
            return drop(reservation);
        };
        match result {
            Err(error) => self.fail(error).await,
            Ok(answer) => {
                // If a blocking query has timed out without a change, reply `Unchanged` instead of
                // sending the same rows again. This never happens for a non-blocking read, because
                // `after` is then 0, and an answer's index is at least 1.
                let is_unchanged =
                    answer.answer().index <= after && permissions() == permissions_before;
                if is_unchanged {
                    self.reply(&Reply::Unchanged).await;
                } else {
                    self.send_rows(answer).await;
                }
            }
        }
        drop(reservation);
    }

    async fn write(
        &self,
        command: Command,
        write: Write,
        origin: Origin,
        sender: WriteSender,
        reservation: RequestMemory,
    ) -> Result<Outcome, ClusterError> {
        self.agent
            .admit(Priority::of_write(&command, write.source))?;
        let server = self.agent.server.clone();
        let writing = async move {
            crate::request_routing::write(&server, command, write, Some(origin), sender).await
        };
        until_done(writing, reservation).await
    }

    /// Runs a query. `seen_at` is the newest log position that the agent has seen.
    async fn ask(
        &self,
        query: Query,
        read: Read,
        seen_at: u64,
    ) -> Result<Arc<SharedAnswer>, ClusterError> {
        self.agent.admit(Priority::of_read(&query, &read))?;
        let server = &self.agent.server;
        let is_behind = server.shared.view().at().0 < seen_at;
        let has_leader = || server.shared.role().leader != 0;
        if read.consistency == Consistency::Stale && is_behind && has_leader() {
            // The agent has seen a newer state on another server. Read through the leader, whose
            // state is at least that new.
            let through_leader = Read {
                consistency: Consistency::Default,
                ..read.clone()
            };
            let answer = server.ask(query.clone(), through_leader).await;
            if !matches!(
                answer,
                Err(ClusterError::NoLeader | ClusterError::LeadershipLost)
            ) {
                return answer;
            }
        }
        server.ask(query, read).await
    }

    /// Encodes and sends the answer to a read. A long answer is encoded on a thread for blocking
    /// work, and counts against the memory budget for answers.
    async fn send_rows(&self, answer: Arc<SharedAnswer>) {
        if answer.is_short() {
            let no_budget = None;
            return self
                .send_encoded(answer.encoded_for_agents(no_budget))
                .await;
        }
        // Acquiring the permit cannot fail, because the semaphore is never closed.
        let _permit = self.agent.long_answer.acquire().await;
        let answer_budget = self.agent.memory.answers.clone();
        let rows = spawn_blocking(move || answer.encoded_for_agents(Some(&answer_budget))).await;
        // `rows` is an error if the encoding task has panicked or was cancelled. The agent then
        // gets `AnswerTooLong`, as it does for an answer that exceeds the size limit.
        self.send_encoded(rows.unwrap_or(Err(ClusterError::AnswerTooLong)))
            .await;
    }

    async fn send_encoded(&self, rows: Result<Bytes, ClusterError>) {
        match rows {
            Ok(rows) => self.send(Content::Rows, &rows).await,
            Err(error) => self.fail(error).await,
        }
    }

    /// Sends the result of a request. After a timeout nothing is sent, because the agent has
    /// stopped waiting.
    async fn finish<T>(
        &self,
        result: Result<Result<T, ClusterError>, Elapsed>,
        reply: impl FnOnce(T) -> Reply,
    ) {
        match result {
            Ok(Ok(outcome)) => self.reply(&reply(outcome)).await,
            Ok(Err(error)) => self.fail(error).await,
            Err(_) => {}
        }
    }

    /// Reports an error to the agent, in a form that agents of earlier versions can also decode.
    fn fail(&self, error: ClusterError) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if error == ClusterError::Stopping {
                // Closing the connection makes the agent send its requests to another server.
                return self.agent.stopping.cancel();
            }
            // Older agents cannot decode the first three errors below, so every agent gets a
            // similar error that all versions know. `Denied` is replaced only if the agent has not
            // announced with `KnowsTokens` that it can decode that error.
            let error = match error {
                ClusterError::RateLimited => ClusterError::Overloaded,
                ClusterError::Unsaved => ClusterError::LeadershipLost,
                ClusterError::Standby => ClusterError::NoLeader,
                ClusterError::Denied(_) if !self.agent.knows_tokens.load(Ordering::Relaxed) => {
                    ClusterError::UnknownRequest
                }
                error => error,
            };
            self.reply(&Reply::Failed(error)).await;
        })
    }

    fn status_frame(&self) -> Vec<u8> {
        // The header of each answer names the current leader, and the agent asks for the status
        // again when that leader changes. So build the header before reading the status. In the
        // opposite order, an election in between could pair the new leader with an outdated status,
        // which the agent would then keep.
        let head = self.head(Content::Reply);
        let reply = Reply::Status(Box::new(self.agent.server.status()));
        frame::of_parts(&head, &agent_message::encode(&reply))
    }

    async fn reply_status(&self) {
        let frame = self.status_frame();
        // Write the frame straight to the socket if that is free, and otherwise queue it.
        let is_written = self.agent.frames.send_now(&frame);
        if !is_written {
            self.agent.frames.send(frame).await;
        }
    }

    async fn reply(&self, reply: &Reply) {
        self.send(Content::Reply, &agent_message::encode(reply))
            .await;
    }

    /// Sends an answer, split into parts of `PART_BYTES` if it is long.
    async fn send(&self, content: Content, bytes: &[u8]) {
        let mut rest = bytes;
        while let Some((part, more)) = rest.split_at_checked(PART_BYTES)
            && !more.is_empty()
        {
            self.agent
                .frames
                .send(self.frame(Content::Part, part))
                .await;
            rest = more;
        }
        self.agent.frames.send(self.frame(content, rest)).await;
    }

    /// Sends encoded changes to a subscribed agent. Returns false if they cannot be sent without
    /// waiting.
    ///
    /// The cluster's status is attached every `STATUS_INTERVAL_S` seconds, because polling for it
    /// would cost two more packets and wake a thread.
    fn send_now(&self, rows: &[u8]) -> bool {
        if rows.len() > PART_BYTES {
            return false;
        }
        let mut frames = self.frame(Content::Rows, rows);
        let now_s = self.agent.server.shared.now().as_secs();
        if now_s >= self.agent.status_attached_at_s.load(Ordering::Relaxed) + STATUS_INTERVAL_S {
            self.agent
                .status_attached_at_s
                .store(now_s, Ordering::Relaxed);
            let unsolicited = RequestHandler {
                number: agent_message::UNSOLICITED,
                ..self.clone()
            };
            frames.extend(unsolicited.status_frame());
        }
        self.agent.frames.send_now(&frames)
    }

    fn frame(&self, content: Content, bytes: &[u8]) -> Vec<u8> {
        frame::of_parts(&self.head(content), bytes)
    }

    fn head(&self, content: Content) -> Vec<u8> {
        let server = &self.agent.server;
        agent_message::encode(&AnswerHead {
            number: self.number,
            content,
            at: server.shared.view().at().0,
            leader: server.shared.role().leader,
            last_contact_ms: server.contact().last_contact_ms,
        })
    }
}

/// Runs `work` to completion on its own task, and holds `reservation` until then. The replica keeps
/// working on a request even if the agent has disconnected, so its memory must stay reserved.
async fn until_done<T: Send + 'static>(
    work: impl Future<Output = Result<T, ClusterError>> + Send + 'static,
    reservation: RequestMemory,
) -> Result<T, ClusterError> {
    let done = tokio::spawn(async move {
        let result = work.await;
        drop(reservation);
        result
    });
    done.await.unwrap_or(Err(ClusterError::Stopping))
}
