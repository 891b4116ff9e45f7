//! The interface of the cluster on a client agent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tribune_agent_core::client_agent::RequestKind;
use tribune_replica::ENTRY_BYTES_MAX;
use tribune_replica::requests::{Priority, RateLimit, check_datacenter, wait_time};
use tribune_state::acl::{AclCommand, AclKind, TokenRules};
use tribune_state::codec::encode_query;
use tribune_state::{Caller, Command, Outcome, Query, Rights, Source, query};

use super::answers::RememberedAnswer;
use super::connection::{ReceivedAnswer, ReceivedRows};
use super::{ClientAgent, REQUESTS_BYTES_MAX, Shared, rights};
use crate::clock::whole_ms;
use crate::cluster::{
    Cluster, ClusterError, ClusterLimits, Consistency, Contact, Memory, MemoryUse, Pending, Read,
    Signal, SignalOutcome, Status, Wait, Write,
};
use crate::entropy::random_u64;
use crate::export::Export;
use crate::login::{Login, LoginOutcome};
use crate::rpc::agent_message::{self, AgentRead, AgentWork, ExportStep, Reply};
use crate::server_call::{CallOutcome, ServerCall};
use crate::shared::{Rows, SharedAnswer};

/// A longer answer is decoded on a thread for blocking work.
const LONG_ANSWER_BYTES: usize = 256 << 10;

/// How long a stale read waits for a server if the agent remembers an answer.
pub(super) const STALE_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long the error of a request waits for its cause.
const WHY_WAIT_MAX: Duration = Duration::from_secs(1);

/// The bytes of a request besides its command.
const REQUEST_FIXED_BYTES: usize = 1 << 10;

fn admit(shared: &Shared, priority: Priority, bytes: usize) -> Result<(), ClusterError> {
    let waiting = shared.state().requests.bytes();
    let has_room = priority.has_room(waiting + bytes, REQUESTS_BYTES_MAX);
    if has_room { Ok(()) } else { Err(ClusterError::Overloaded) }
}

/// Counts a request against the limit of the configuration, unless it has none.
fn check_rate(shared: &Shared, has_limit: bool) -> Result<(), ClusterError> {
    let now = shared.clock.now();
    if !has_limit || shared.state().rate.as_mut().is_none_or(|limit| limit.allows(now)) {
        return Ok(());
    }
    shared.metrics.rpc_exceeded.incr();
    Err(ClusterError::RateLimited)
}

/// Reads, and waits for a change if `read` says so.
pub(super) async fn read_rows(
    shared: &Arc<Shared>,
    query: Query,
    read: Read,
) -> Result<Arc<SharedAnswer>, ClusterError> {
    check_datacenter(read.datacenter.as_deref(), &shared.greeting.datacenter)?;
    check_rate(shared, read.source != Source::Agent)?;
    with_token(&read.caller, |caller| read_as(shared, &query, &read, caller)).await
}

/// A server of an earlier version cannot read a token, and needs none.
async fn with_token<T, F: Future<Output = Result<T, ClusterError>>>(
    caller: &Caller,
    request: impl Fn(Caller) -> F,
) -> Result<T, ClusterError> {
    match request(caller.clone()).await {
        Err(ClusterError::UnknownRequest) if !caller.is_anonymous() => {
            request(Caller::Anonymous).await
        }
        result => result,
    }
}

async fn read_as(
    shared: &Arc<Shared>,
    query: &Query,
    read: &Read,
    caller: Caller,
) -> Result<Arc<SharedAnswer>, ClusterError> {
    let encoded = encode_query(query, &caller);
    admit(shared, Priority::of_read(query, read), encoded.len())?;
    let changed = match read.wait.filter(|wait| wait.index.0 > 0 && query.can_wait()) {
        Some(wait) => await_change(shared, &encoded, read, wait).await,
        None => None,
    };
    let answer = match changed {
        Some(Ok(rows)) => remember(shared, encoded.clone(), &caller, &rows).await,
        Some(Err(error)) => Err(error),
        // If the time is over, the client gets the current answer.
        None => read_now(shared, encoded.clone(), read).await,
    };
    if let Err(ClusterError::Denied(why)) = &answer {
        shared.answers().forget(&encoded);
        if why.is_unknown_token() {
            shared.rights.forget(&caller);
        }
    }
    answer
}

pub(super) async fn request_rules(
    shared: &Arc<Shared>,
    caller: &Caller,
    consistency: Consistency,
) -> Result<Option<TokenRules>, ClusterError> {
    let typed = query::own_rules();
    let (query, seen_at) = (encode_query(&typed.query, caller), shared.state().contact.seen_at);
    admit(shared, Priority::Write, query.len())?;
    let read = AgentRead { query, consistency, after: 0, seen_at };
    let rows = request_rows(shared, RequestKind::Stale, Source::Agent, read).await?;
    Ok(Rows::of(decode(&rows).await?, typed.rows)?.clone())
}

/// Waits for an answer with a higher index; none if the time is over.
async fn await_change(
    shared: &Arc<Shared>,
    query: &Bytes,
    read: &Read,
    wait: Wait,
) -> Option<Result<Arc<ReceivedRows>, ClusterError>> {
    let (query, after, consistency) = (query.clone(), wait.index.0, read.consistency);
    let request = AgentRead { query, consistency, after, seen_at: 0 };
    let change = request_rows(shared, RequestKind::Wait, read.source, request);
    let change = timeout(wait_time(wait.max, random_u64()), change);
    shared.ending.run_until_cancelled(change).await?.ok()
}

async fn read_now(
    shared: &Arc<Shared>,
    query: Bytes,
    &Read { consistency, source, ref caller, .. }: &Read,
) -> Result<Arc<SharedAnswer>, ClusterError> {
    let is_stale = consistency == Consistency::Stale;
    let remembered = if is_stale { shared.answers().find(&query) } else { None };
    let seen_at = if is_stale { shared.state().contact.seen_at } else { 0 };
    let kind = if is_stale { RequestKind::Stale } else { RequestKind::Read };
    let read = AgentRead { query: query.clone(), consistency, after: 0, seen_at };
    let request = request_rows(shared, kind, source, read);
    let answered = match remembered {
        None => request.await,
        // A server whose machine is gone says nothing for a while.
        Some(_) => timeout(STALE_WAIT_MAX, request).await.unwrap_or(Err(ClusterError::NoLeader)),
    };
    match (answered, remembered) {
        (Ok(rows), _) => remember(shared, query, caller, &rows).await,
        (Err(ClusterError::NoLeader | ClusterError::LeadershipLost), Some(remembered)) => {
            if rights::of(shared, caller, consistency).await? != remembered.rights
                && !shared.rights.allows_when_down()
            {
                return Err(ClusterError::NoLeader);
            }
            let contact = aged_contact(shared, &remembered);
            decode(&Arc::new(ReceivedRows::new(remembered.rows, contact))).await
        }
        (Err(error), _) => Err(error),
    }
}

/// Decodes an answer, and keeps it for the time without a server.
async fn remember(
    shared: &Arc<Shared>,
    query: Bytes,
    caller: &Caller,
    rows: &Arc<ReceivedRows>,
) -> Result<Arc<SharedAnswer>, ClusterError> {
    let answer = decode(rows).await?;
    let (contact, received_at) = (rows.contact(), shared.clock.now());
    if let Ok(rights) = rights::of(shared, caller, Consistency::Stale).await {
        let rows = rows.bytes().clone();
        shared.answers().put(query, RememberedAnswer { rows, contact, received_at, rights });
    }
    Ok(answer)
}

async fn decode(rows: &Arc<ReceivedRows>) -> Result<Arc<SharedAnswer>, ClusterError> {
    if rows.bytes().len() <= LONG_ANSWER_BYTES {
        return rows.answer();
    }
    let rows = rows.clone();
    let decoded = spawn_blocking(move || rows.answer()).await;
    decoded.unwrap_or(Err(ClusterError::Stopping))
}

async fn write_command(
    shared: &Arc<Shared>,
    command: Command,
    write: Write,
) -> Result<Outcome, ClusterError> {
    check_datacenter(write.datacenter.as_deref(), &shared.greeting.datacenter)?;
    let priority = Priority::of_write(&command, write.source);
    check_rate(shared, priority != Priority::Essential)?;
    // Anti-entropy repeats its writes itself, and must not keep the clients of the agent waiting.
    let kind = match write.source {
        Source::Agent => RequestKind::Sync,
        _ => RequestKind::Write,
    };
    let work = agent_message::encode(&AgentWork::Write(command, write));
    let (have, limit) = (work.len(), ENTRY_BYTES_MAX);
    if have > limit + REQUEST_FIXED_BYTES {
        return Err(ClusterError::TooLarge { have, limit });
    }
    admit(shared, priority, have)?;
    match request_reply(shared, kind, work.into()).await?.as_ref() {
        Reply::Written(outcome) => Ok(outcome.clone()),
        _ => Err(ClusterError::UnknownRequest),
    }
}

async fn send_signal(
    shared: &Arc<Shared>,
    signal: Signal,
    caller: Caller,
) -> Result<SignalOutcome, ClusterError> {
    let priority = Priority::of_signal(&signal);
    let work = agent_message::encode(&match caller {
        Caller::Anonymous => AgentWork::Signal(signal),
        caller => AgentWork::SignalOf(caller, signal),
    });
    admit(shared, priority, work.len())?;
    match request_reply(shared, RequestKind::Read, work.into()).await?.as_ref() {
        Reply::Signalled(outcome) => Ok(outcome.clone()),
        _ => Err(ClusterError::UnknownRequest),
    }
}

async fn export(shared: Arc<Shared>, read: &Read, caller: Caller) -> Result<Export, ClusterError> {
    check_datacenter(read.datacenter.as_deref(), &shared.greeting.datacenter)?;
    check_rate(&shared, true)?;
    let id = random_u64();
    let kind =
        if read.consistency == Consistency::Stale { RequestKind::Stale } else { RequestKind::Read };
    let request = move |step| {
        let work = match caller.clone() {
            Caller::Anonymous => AgentWork::Export(id, step),
            caller => AgentWork::ExportOf(caller, id, step),
        };
        let (shared, work) = (shared.clone(), agent_message::encode(&work));
        async move { request_reply(&shared, kind, work.into()).await }
    };
    let Reply::ExportHead(head) = *request(ExportStep::Begin(read.consistency)).await? else {
        return Err(ClusterError::UnknownRequest);
    };
    let parts = stream::try_unfold(0, move |offset| {
        let reply = request(ExportStep::Part(offset));
        async move {
            let Reply::ExportPart(Some(part)) = &*reply.await? else { return Ok(None) };
            Ok(Some((part.clone(), offset + part.len() as u64)))
        }
    });
    Ok(Export { head, parts: Box::pin(parts) })
}

async fn request_rows(
    shared: &Arc<Shared>,
    kind: RequestKind,
    source: Source,
    read: AgentRead,
) -> Result<Arc<ReceivedRows>, ClusterError> {
    let request =
        async |work| match shared.request(kind, agent_message::encode(&work).into()).await? {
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

async fn request_reply(
    shared: &Arc<Shared>,
    kind: RequestKind,
    work: Bytes,
) -> Result<Arc<Reply>, ClusterError> {
    match shared.request(kind, work).await? {
        ReceivedAnswer::Reply(reply) => Ok(reply),
        _ => Err(ClusterError::UnknownRequest),
    }
}

/// Why an agent without any server in its pool has no leader.
const NO_SERVER_KNOWN: &str = "this agent knows no server: set retry_join to the address of one, \
    or run `tribune join ADDRESS`";

/// Why this agent has no leader. It asks its server.
async fn why_no_leader(shared: &Arc<Shared>) -> Option<String> {
    let own_cluster = shared.own_cluster.borrow().clone();
    if let Some(cause) = own_cluster.why_no_server() {
        return Some(cause);
    }
    if let Some(refusal) = shared.known().refusal.clone() {
        return Some(refusal);
    }
    if !shared.state().requests.is_connected() {
        let addresses: Vec<String> = own_cluster.servers.iter().map(ToString::to_string).collect();
        return Some(match addresses.as_slice() {
            [] => NO_SERVER_KNOWN.to_owned(),
            _ => format!("no server answers at its server port: {}", addresses.join(", ")),
        });
    }
    let work = agent_message::encode(&AgentWork::WhyNoLeader).into();
    let answer = timeout(WHY_WAIT_MAX, request_reply(shared, RequestKind::Stale, work)).await;
    match answer.ok()?.ok()?.as_ref() {
        Reply::NoLeader(cause) => cause.clone(),
        _ => None,
    }
}

/// The contact of a remembered answer, which says how old that is.
fn aged_contact(shared: &Shared, remembered: &RememberedAnswer) -> Contact {
    let age = shared.clock.now().saturating_sub(remembered.received_at);
    let last_contact_ms = whole_ms(age).saturating_add(remembered.contact.last_contact_ms);
    Contact { known_leader: false, last_contact_ms }
}

impl Cluster for ClientAgent {
    fn propose(
        &self,
        command: Command,
        write: Write,
    ) -> Pending<'_, Result<Outcome, ClusterError>> {
        Box::pin(async move {
            let send = |caller| {
                write_command(&self.shared, command.clone(), Write { caller, ..write.clone() })
            };
            let outcome = with_token(&write.caller, send).await;
            if matches!(command, Command::Acl(AclCommand::Delete(AclKind::Token, _))) {
                // The caller may have logged out.
                self.shared.rights.forget(&write.caller);
            }
            outcome
        })
    }

    fn ask(
        &self,
        query: Query,
        read: Read,
    ) -> Pending<'_, Result<Arc<SharedAnswer>, ClusterError>> {
        Box::pin(read_rows(&self.shared, query, read))
    }

    fn signal(
        &self,
        signal: Signal,
        caller: Caller,
    ) -> Pending<'_, Result<SignalOutcome, ClusterError>> {
        Box::pin(async move {
            with_token(&caller, |caller| send_signal(&self.shared, signal.clone(), caller)).await
        })
    }

    fn rights(
        &self,
        caller: Caller,
        consistency: Consistency,
    ) -> Pending<'_, Result<Rights, ClusterError>> {
        Box::pin(async move { rights::of(&self.shared, &caller, consistency).await })
    }

    fn login(&self, login: Login) -> Pending<'_, Result<LoginOutcome, ClusterError>> {
        Box::pin(async {
            let work = agent_message::encode(&AgentWork::Login(Box::new(login)));
            check_rate(&self.shared, true)?;
            admit(&self.shared, Priority::Write, work.len())?;
            match request_reply(&self.shared, RequestKind::Read, work.into()).await?.as_ref() {
                Reply::Login(outcome) => Ok(outcome.clone()),
                _ => Err(ClusterError::UnknownRequest),
            }
        })
    }

    fn call(
        &self,
        call: ServerCall,
        caller: Caller,
    ) -> Pending<'_, Result<CallOutcome, ClusterError>> {
        Box::pin(async {
            let work = agent_message::encode(&AgentWork::Call(caller, call));
            check_rate(&self.shared, true)?;
            admit(&self.shared, Priority::Write, work.len())?;
            match request_reply(&self.shared, RequestKind::Read, work.into()).await?.as_ref() {
                Reply::Called(outcome) => Ok(outcome.clone()),
                _ => Err(ClusterError::UnknownRequest),
            }
        })
    }

    fn position(&self) -> u64 {
        self.shared.state().contact.seen_at
    }

    fn why_no_leader(&self) -> Pending<'_, Option<String>> {
        Box::pin(why_no_leader(&self.shared))
    }

    fn export(&self, read: Read) -> Pending<'_, Result<Export, ClusterError>> {
        Box::pin(async move {
            with_token(&read.caller, |caller| export(self.shared.clone(), &read, caller)).await
        })
    }

    fn memory_use(&self) -> Vec<MemoryUse> {
        let answers = self.shared.answers().bytes();
        let requests = self.shared.state().requests.bytes();
        vec![("answers", "caches", answers), ("requests to servers", "queues", requests)]
    }

    fn set_limits(&self, limits: &ClusterLimits) {
        let at_once = limits.agent_requests_at_once.into();
        self.shared.state().rate = RateLimit::new(limits.agent_requests_per_s, at_once);
    }

    fn memory(&self, caller: &Caller) -> Arc<dyn Memory> {
        Arc::new((self.clone(), caller.clone()))
    }

    fn status(&self) -> Status {
        let contact = self.contact();
        let status = self.shared.known().status.clone();
        Status {
            leader: status.leader.filter(|_| contact.known_leader),
            is_leader: false,
            last_contact_ms: contact.last_contact_ms,
            ..status
        }
    }

    fn current_server(&self) -> Option<std::net::SocketAddr> {
        self.shared.state().requests.current_server()
    }

    fn contact(&self) -> Contact {
        self.shared.contact()
    }
}
