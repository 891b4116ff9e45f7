//! The interface of the cluster on a client agent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use tokio::time::timeout;
use tribune_agent_core::client_agent::RequestKind;
use tribune_replica::ENTRY_BYTES_MAX;
use tribune_replica::requests::{Priority, RateLimit, check_datacenter};
use tribune_state::acl::{AclCommand, AclKind};
use tribune_state::{Caller, Command, Outcome, Query, Rights, Source};

use super::connection::ReceivedAnswer;
use super::memory::AgentMemory;
use super::reads::read_rows;
use super::{ClientAgent, REQUESTS_BYTES_MAX, Shared, rights};
use crate::cluster::{
    Cluster, ClusterError, ClusterLimits, Consistency, Contact, Memory, MemoryUse, Pending, Read,
    Signal, SignalOutcome, Status, Write,
};
use crate::entropy::random_u64;
use crate::export::Export;
use crate::feed::Feeds;
use crate::login::{Login, LoginOutcome};
use crate::rpc::agent_message::{self, AgentWork, ExportStep, Reply};
use crate::server_call::{CallOutcome, ServerCall};
use crate::shared::SharedAnswer;

/// How long the error of a request waits for its cause.
const WHY_WAIT_MAX: Duration = Duration::from_secs(1);

/// The bytes of a request besides its command.
const REQUEST_FIXED_BYTES: usize = 1 << 10;

pub(super) fn admit(shared: &Shared, priority: Priority, bytes: usize) -> Result<(), ClusterError> {
    let waiting = shared.state().requests.bytes();
    let has_room = priority.has_room(waiting + bytes, REQUESTS_BYTES_MAX);
    if has_room { Ok(()) } else { Err(ClusterError::Overloaded) }
}

/// Counts a request against the limit of the configuration, unless it has none.
pub(super) fn check_rate(shared: &Shared, has_limit: bool) -> Result<(), ClusterError> {
    let now = shared.clock.now();
    if !has_limit || shared.state().rate.as_mut().is_none_or(|limit| limit.allows(now)) {
        return Ok(());
    }
    shared.metrics.rpc_exceeded.incr();
    Err(ClusterError::RateLimited)
}

/// A server of an earlier version cannot read a token, and needs none.
pub(super) async fn with_token<T, F: Future<Output = Result<T, ClusterError>>>(
    shared: &Arc<Shared>,
    caller: &Caller,
    request: impl Fn(Caller) -> F,
) -> Result<T, ClusterError> {
    match request(caller.clone()).await {
        Err(ClusterError::UnknownRequest) if !caller.is_anonymous() => {
            let rules =
                Box::pin(super::reads::request_rules(shared, caller, Consistency::Stale)).await;
            let has_tokens = !matches!(rules, Err(ClusterError::UnknownRequest));
            // The agent may have moved to an upgraded server meanwhile.
            request(if has_tokens { caller.clone() } else { Caller::Anonymous }).await
        }
        result => result,
    }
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

async fn request_reply(
    shared: &Arc<Shared>,
    kind: RequestKind,
    work: Bytes,
) -> Result<Arc<Reply>, ClusterError> {
    let answer = shared.request(kind, work).await?;
    shared.note_shown();
    match answer {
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

impl Cluster for ClientAgent {
    fn propose(
        &self,
        command: Command,
        write: Write,
    ) -> Pending<'_, Result<Outcome, ClusterError>> {
        Box::pin(async move {
            let send = |write| write_command(&self.shared, command.clone(), write);
            let mut outcome = Err(ClusterError::UnknownRequest);
            if write.note.is_some() {
                outcome = send(write.clone()).await;
            }
            // A server of an earlier version cannot read a note.
            if outcome == Err(ClusterError::UnknownRequest) {
                let without_note = |caller| send(Write { caller, note: None, ..write.clone() });
                outcome = with_token(&self.shared, &write.caller, without_note).await;
            }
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
            with_token(&self.shared, &caller, |caller| {
                send_signal(&self.shared, signal.clone(), caller)
            })
            .await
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
            match request_reply(&self.shared, RequestKind::Once, work.into()).await?.as_ref() {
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
            with_token(&self.shared, &read.caller, |caller| {
                export(self.shared.clone(), &read, caller)
            })
            .await
        })
    }

    fn memory_use(&self) -> Vec<MemoryUse> {
        let answers = self.shared.answers().bytes();
        let requests = self.shared.state().requests.bytes();
        let views = ("views", "caches", self.shared.copies.views.bytes());
        vec![views, ("answers", "caches", answers), ("requests to servers", "queues", requests)]
    }

    fn set_limits(&self, limits: &ClusterLimits) {
        let at_once = limits.agent_requests_at_once.into();
        self.shared.state().rate = RateLimit::new(limits.agent_requests_per_s, at_once);
    }

    fn memory(&self, caller: &Caller) -> Arc<dyn Memory> {
        Arc::new(AgentMemory::new(self.shared.clone(), caller.clone()))
    }

    fn feeds(&self) -> Feeds {
        self.shared.copies.feeds.clone()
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
