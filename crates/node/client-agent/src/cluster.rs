//! Implements the `Cluster` traits for a client agent, mostly by sending requests to a server.
//!
//! A request is an encoded `AgentWork` message, sent over the `ServerLink`. Before that,
//! `check_rate` applies the agent's rate limit, and `admit` limits the bytes of pending requests.
//! `ClusterError::UnknownRequest` stands for a request or reply that the other side does not know.
//! `with_token` repeats a request anonymously if the server is too old to know ACL tokens.
//!
//! `Read`, `Write` and `Consistency` are a client's options. A `RequestKind` only says how to
//! deliver a request: `Stale` and `Sync` fail at once if no server is reachable, while the others
//! wait. `Once` is never sent twice. `RequestKind::Read` is for all that is safe to repeat.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use tokio::time::timeout;
use tribune_agent_core::server_failover::RequestKind;
use tribune_base::entropy::random_u64;
use tribune_cluster::export::Export;
use tribune_cluster::feed_streams::Feeds;
use tribune_cluster::login::{Login, LoginOutcome};
use tribune_cluster::server_call::{CallOutcome, CopyCall, MeshCall, ServerCall};
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{
    Cluster, ClusterError, ClusterLimits, ClusterStatus, Consistency, Contact, Memory, MemoryUse,
    Pending, PendingResult, Read, Signal, SignalOutcome, Status, Upkeep, Write,
};
use tribune_replica::ENTRY_BYTES_MAX;
use tribune_replica::blocking_reads::{Priority, check_datacenter};
use tribune_replica::consul_members::ConsulQuorum;
use tribune_replica::rate_limits::RateLimit;
use tribune_rpc::agent_message;
use tribune_rpc::agent_message::{AgentWork, ExportStep, Reply};
use tribune_state::acl::{AclCommand, AclKind};
use tribune_state::{Caller, Command, Outcome, Permissions, Query, Source};

use super::ClientAgent;
use crate::connection_outcomes::NO_SERVER_KNOWN;
use crate::dns_memory::AgentMemory;
use crate::server_connection::ServerLink;

/// How long the agent waits for a server to explain why there is no leader.
const EXPLANATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// The bytes that a write request may need in addition to its command.
const REQUEST_FIXED_BYTES: usize = 1024;

/// The argument of `check_rate` for a request that always counts against the rate limit.
const IS_RATE_LIMITED: bool = true;

/// Sends a write to a server. `to_work` wraps the write in the kind of message to send.
pub(super) async fn write_command(
    link: &Arc<ServerLink>,
    command: Command,
    write: Write,
    to_work: impl FnOnce(Command, Write) -> AgentWork,
) -> Result<Outcome, ClusterError> {
    check_datacenter(
        write.datacenter.as_deref(),
        &link.dialer.greeting.datacenter,
    )?;
    let priority = Priority::of_write(&command, write.source);
    let is_rate_limited = priority != Priority::Essential;
    link.check_rate(is_rate_limited)?;
    // A request to register a service waits for the agent's anti-entropy write. `Sync` makes that
    // write fail at once during an outage, so that the request does not hang. Anti-entropy retries
    // it later.
    let kind = match write.source {
        Source::Agent => RequestKind::Sync,
        _ => RequestKind::Write,
    };
    let work = agent_message::encode(&to_work(command, write));
    let bytes = work.len();
    if bytes > ENTRY_BYTES_MAX + REQUEST_FIXED_BYTES {
        return Err(ClusterError::TooLarge {
            have: bytes,
            limit: ENTRY_BYTES_MAX,
        });
    }
    link.admit(priority, bytes)?;
    match link.request_reply(kind, work.into()).await?.as_ref() {
        Reply::Written(outcome) => Ok(outcome.clone()),
        _ => Err(ClusterError::UnknownRequest),
    }
}

/// Sends a signal, such as the renewal of a session, to a server. Signals are safe to repeat, and
/// do not count against the agent's rate limit.
async fn send_signal(
    link: &Arc<ServerLink>,
    signal: Signal,
    caller: Caller,
) -> Result<SignalOutcome, ClusterError> {
    let priority = Priority::of_signal(&signal);
    let work = match caller {
        Caller::Anonymous => agent_message::encode(&AgentWork::Signal(signal)),
        caller => agent_message::encode(&AgentWork::SignalOf(caller, signal)),
    };
    link.admit(priority, work.len())?;
    let reply = link.request_reply(RequestKind::Read, work.into()).await?;
    match reply.as_ref() {
        Reply::Signalled(outcome) => Ok(outcome.clone()),
        _ => Err(ClusterError::UnknownRequest),
    }
}

/// Starts a backup on a server, and returns its metadata and a stream of its data. The stream
/// fetches each part with a separate request, in which a random id identifies the backup.
///
/// These requests skip `ServerLink::admit`, because they are small and only one is pending at a
/// time.
async fn export(
    link: Arc<ServerLink>,
    read: &Read,
    caller: Caller,
) -> Result<Export, ClusterError> {
    check_datacenter(read.datacenter.as_deref(), &link.dialer.greeting.datacenter)?;
    link.check_rate(IS_RATE_LIMITED)?;
    let id = random_u64();
    let kind = if read.consistency == Consistency::Stale {
        RequestKind::Stale
    } else {
        RequestKind::Read
    };
    let request_step = move |step| {
        let work = match caller.clone() {
            Caller::Anonymous => AgentWork::Export(id, step),
            caller => AgentWork::ExportOf(caller, id, step),
        };
        let link = link.clone();
        let work = agent_message::encode(&work);
        async move { link.request_reply(kind, work.into()).await }
    };
    let Reply::ExportHead(head) = *request_step(ExportStep::Begin(read.consistency)).await? else {
        return Err(ClusterError::UnknownRequest);
    };
    let first_offset = 0;
    let parts = stream::try_unfold(first_offset, move |offset| {
        let reply = request_step(ExportStep::Part(offset));
        async move {
            // `ExportPart(None)` marks the end of the backup. Another type of reply ends it too.
            let Reply::ExportPart(Some(part)) = &*reply.await? else {
                return Ok(None);
            };
            let next_offset = offset + part.len() as u64;
            Ok(Some((part.clone(), next_offset)))
        }
    });
    Ok(Export {
        head,
        parts: Box::pin(parts),
    })
}

/// Explains why this agent has no leader. If the agent finds no cause itself, it asks its server.
async fn why_no_leader(link: &Arc<ServerLink>) -> Option<String> {
    let own_cluster = link.dialer.own_cluster.borrow().clone();
    if let Some(cause) = own_cluster.why_no_server() {
        return Some(cause);
    }
    if let Some(refusal) = link.dialer.last_refusal() {
        return Some(refusal.error);
    }
    if !link.state().requests.is_connected() {
        let addresses: Vec<String> = own_cluster
            .servers
            .iter()
            .map(ToString::to_string)
            .collect();
        return Some(match addresses.as_slice() {
            [] => NO_SERVER_KNOWN.to_owned(),
            _ => format!(
                "no server answers at its server port: {}",
                addresses.join(", ")
            ),
        });
    }
    let work = agent_message::encode(&AgentWork::WhyNoLeader).into();
    let request = link.request_reply(RequestKind::Stale, work);
    let answer = timeout(EXPLANATION_WAIT_MAX, request).await;
    match answer.ok()?.ok()?.as_ref() {
        Reply::NoLeader(cause) => cause.clone(),
        _ => None,
    }
}

/// Chooses the kind of request for a call. The kind decides whether the call waits while no server
/// is reachable, and whether it may be sent to a second server.
fn request_kind(call: &ServerCall) -> RequestKind {
    match call {
        // These calls only fetch a status or accept stale data, so they fail at once if no server
        // is reachable, instead of waiting for one. `Mode(None)` only asks for the cluster's mode,
        // and `ExecuteForProxy` runs its query as a stale read.
        ServerCall::Datacenters
        | ServerCall::NameConflicts
        | ServerCall::Diagnose(_)
        | ServerCall::Activities(_)
        | ServerCall::NeverSeenServices(_)
        | ServerCall::Mode(None)
        | ServerCall::Replication
        | ServerCall::ClusterTrend
        | ServerCall::ServiceTrend(_)
        | ServerCall::Report(_)
        | ServerCall::WhyDatacenter(_)
        | ServerCall::ExecuteForProxy(_)
        | ServerCall::Execute(_, Consistency::Stale)
        | ServerCall::ExecuteForDns(_, Consistency::Stale)
        | ServerCall::ExecuteForWatch(_, Consistency::Stale) => RequestKind::Stale,
        // These calls change something, so they are not sent again if the server's answer is lost.
        ServerCall::SendEvent { .. }
        | ServerCall::RemoveDatacenter(_)
        | ServerCall::ForceMode(_)
        | ServerCall::Mode(Some(_)) => RequestKind::Once,
        ServerCall::Mesh(call) | ServerCall::MeshOfPrimary(call) => match **call {
            MeshCall::Status => RequestKind::Stale,
            MeshCall::Write(_) | MeshCall::SetCaConfig(_) => RequestKind::Once,
            _ => RequestKind::Read,
        },
        ServerCall::Copies(call) => match **call {
            CopyCall::Settle(_) | CopyCall::Promote(_) => RequestKind::Once,
            _ => RequestKind::Read,
        },
        _ => RequestKind::Read,
    }
}

impl Cluster for ClientAgent {
    fn propose(&self, command: Command, write: Write) -> PendingResult<'_, Outcome> {
        Box::pin(async move {
            let send = |write| write_command(&self.link, command.clone(), write, AgentWork::Write);
            let send_without_note = |caller| {
                send(Write {
                    caller,
                    note: None,
                    ..write.clone()
                })
            };
            // An older server rejects a write that it cannot decode with `UnknownRequest`, and does
            // not apply it. So first send the write with its note (the writer's address and
            // reason), and after such a rejection without the note. If the server is too old even
            // to know ACL tokens, `with_token` then sends the write anonymously.
            let outcome_with_note = if write.note.is_some() {
                Some(send(write.clone()).await)
            } else {
                None
            };
            let outcome = match outcome_with_note {
                None | Some(Err(ClusterError::UnknownRequest)) => {
                    self.link.with_token(&write.caller, send_without_note).await
                }
                Some(outcome) => outcome,
            };
            if matches!(command, Command::Acl(AclCommand::Delete(AclKind::Token, _))) {
                // The caller may have deleted its own token, so drop its cached permissions.
                self.store.lock().cache.permissions.forget(&write.caller);
            }
            outcome
        })
    }

    fn ask(&self, query: Query, read: Read) -> PendingResult<'_, Arc<SharedAnswer>> {
        Box::pin(self.reader.read(query, read))
    }

    fn signal(&self, signal: Signal, caller: Caller) -> PendingResult<'_, SignalOutcome> {
        Box::pin(async move {
            let send = |caller| send_signal(&self.link, signal.clone(), caller);
            self.link.with_token(&caller, send).await
        })
    }

    fn permissions(
        &self,
        caller: Caller,
        consistency: Consistency,
    ) -> PendingResult<'_, Permissions> {
        Box::pin(async move { self.store.permissions(&caller, consistency).await })
    }

    fn login(&self, login: Login) -> PendingResult<'_, LoginOutcome> {
        Box::pin(async {
            let work = agent_message::encode(&AgentWork::Login(Box::new(login)));
            self.link.check_rate(IS_RATE_LIMITED)?;
            self.link.admit(Priority::Write, work.len())?;
            let reply = self
                .link
                .request_reply(RequestKind::Once, work.into())
                .await?;
            match reply.as_ref() {
                Reply::Login(outcome) => Ok(outcome.clone()),
                _ => Err(ClusterError::UnknownRequest),
            }
        })
    }

    fn call(&self, call: ServerCall, caller: Caller) -> PendingResult<'_, CallOutcome> {
        Box::pin(async {
            let kind = request_kind(&call);
            let is_internal = matches!(call, ServerCall::Datacenters | ServerCall::NameConflicts);
            self.link.check_rate(!is_internal)?;
            // Some requests are repeated without their ACL token if the server is too old to decode
            // tokens. This one need not be, because every server version that supports
            // `AgentWork::Call` also supports tokens.
            let work = agent_message::encode(&AgentWork::Call(caller, call));
            // When too many requests to the servers are pending, the agent refuses reads before
            // writes. A `ServerCall` gets the same priority as a write.
            self.link.admit(Priority::Write, work.len())?;
            match self.link.request_reply(kind, work.into()).await?.as_ref() {
                Reply::Called(outcome) => Ok(outcome.clone()),
                _ => Err(ClusterError::UnknownRequest),
            }
        })
    }

    fn export(&self, read: Read) -> PendingResult<'_, Export> {
        Box::pin(async move {
            let begin = |caller| export(self.link.clone(), &read, caller);
            self.link.with_token(&read.caller, begin).await
        })
    }

    fn memory(&self, caller: &Caller) -> Arc<dyn Memory> {
        Arc::new(AgentMemory::new(self.reader.clone(), caller.clone()))
    }

    fn feeds(&self) -> Feeds {
        self.feeds.clone()
    }
}

impl ClusterStatus for ClientAgent {
    fn position(&self) -> u64 {
        // `seen_at` is not a time, but the highest Raft log position that a server has reported.
        self.link.state().contact.seen_at
    }

    fn why_no_leader(&self) -> Pending<'_, Option<String>> {
        Box::pin(why_no_leader(&self.link))
    }

    fn is_superseded(&self) -> bool {
        // During a migration, Consul's servers share the gossip pool. If they can elect a leader,
        // they may be accepting writes instead of this cluster.
        self.link.dialer.own_cluster.borrow().consul_quorum == ConsulQuorum::Electable
    }

    fn status(&self) -> Status {
        let contact = self.contact();
        let mut status = self.link.state().status.clone();
        if !contact.known_leader {
            status.leader = None;
        }
        Status {
            is_leader: false,
            last_contact_ms: contact.last_contact_ms,
            ..status
        }
    }

    fn refresh_status(&self) -> PendingResult<'_, ()> {
        Box::pin(self.link.refresh_status())
    }

    fn current_server(&self) -> Option<std::net::SocketAddr> {
        self.link.state().requests.current_server()
    }

    fn server_silence(&self) -> Option<Duration> {
        let context = self.link.context();
        Some(context.now.saturating_sub(context.heard.at))
    }

    fn contact(&self) -> Contact {
        self.link.contact()
    }
}

impl Upkeep for ClientAgent {
    fn memory_use(&self) -> Vec<MemoryUse> {
        let answers = self.store.lock().cache.answers.bytes();
        let requests = self.link.state().requests.bytes();
        vec![
            ("views", "caches", self.store.views_bytes()),
            ("answers", "caches", answers),
            ("requests to servers", "queues", requests),
        ]
    }

    fn set_limits(&self, limits: &ClusterLimits) {
        let at_once = limits.agent_requests_at_once.into();
        self.link.state().rate = RateLimit::new(limits.agent_requests_per_s, at_once);
    }
}
