//! Carries out the decisions of the `federation` crate: copying rows from other datacenters,
//! routing writes to the datacenter that owns them, and moving the primary. See ADR 34.
//!
//! A copy is the rows that this datacenter replicates from another one, its source. A scope names
//! one kind of such rows, such as the ACL objects. A secondary datacenter decides every request
//! with its own copies, so it keeps working while the primary is unreachable.
//!
//! `reconcile` is the main loop, which runs one `follow` task for each scope. `calls` answers
//! operators and other datacenters. This file holds the helpers that they share.

pub(super) mod calls;
mod follow;
mod purge_progress;
mod reconcile;
mod rolling_upgrade;
mod settlement;
mod shared;
pub(super) mod status;
pub(super) mod token_lookup;
pub(super) mod writes;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};
use tribune_base::entropy::random_u64;
use tribune_base::task::{BoxFuture, Task, boxed};
use tribune_client_agent::ClientAgent;
use tribune_cluster::{ClusterError, Write, WriteNote};
pub use tribune_federation::Settings;
use tribune_federation::{CopyError, ServerContext};
use tribune_metrics::Registry;
use tribune_replica::blocking_reads::ServerAccess as _;
use tribune_state::acl::Denial;
use tribune_state::level::LEVEL_DELETIONS;
use tribune_state::replication::{CopyDetail, CopyQuery, CopyScope};
use tribune_state::{Command, Outcome, View};

pub(crate) use self::reconcile::known_datacenters;
use self::shared::lock;
pub use self::shared::{Announcement, CopiesState};
use super::Server;

/// How often a background task checks for changes in this server's state, role or settings.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a request checks this server's state while it waits for replication, for example until
/// a forwarded write has been replicated back.
const REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a server keeps retrying a write while the role of primary passes from one datacenter to
/// another. This must stay shorter than the time for which a client agent waits for the server's
/// answer, or the agent would give up first.
pub(super) const MOVE_WAIT_MAX: Duration = Duration::from_secs(6);
/// The time limit for short waits on another datacenter. For example, a secondary waits this long
/// to look up an unknown ACL token in the primary, or for a forwarded write to be replicated back.
pub(super) const COPY_WAIT_MAX: Duration = Duration::from_secs(2);

/// Why a call about replication between datacenters has failed. `Failed` carries a message for the
/// operator.
#[derive(Debug)]
enum CallError {
    Cluster(ClusterError),
    Failed(String),
}

impl From<ClusterError> for CallError {
    fn from(error: ClusterError) -> CallError {
        CallError::Cluster(error)
    }
}

impl From<Denial> for CallError {
    fn from(denial: Denial) -> CallError {
        CallError::Cluster(denial.into())
    }
}

impl From<String> for CallError {
    fn from(reason: String) -> CallError {
        CallError::Failed(reason)
    }
}

impl From<&str> for CallError {
    fn from(reason: &str) -> CallError {
        CallError::Failed(reason.to_owned())
    }
}

/// Returns this server's in-memory data about replication between datacenters.
pub fn state(server: &Server) -> &CopiesState {
    &server.profile.calls.copies
}

/// True if this server is in the primary datacenter, from which the others replicate ACL data and
/// configuration entries.
pub fn is_primary(server: &Server) -> bool {
    CurrentContext::of(server).context().is_primary()
}

/// True if this datacenter must record the deletion of a row even when it does not have that row. A
/// primary can lose rows by restoring an older backup, while secondary datacenters still have them.
/// The recorded deletion makes the secondaries delete the row too.
///
/// This holds if this datacenter is the primary, is federated with other datacenters, and has no
/// server that is too old to record deletions.
pub fn is_source(server: &Server) -> bool {
    let current = CurrentContext::of(server);
    current.context().is_primary()
        && current.view.system().level >= LEVEL_DELETIONS
        && !reconcile::is_alone(server, current.context())
}

/// Returns the task that replicates data from other datacenters to this one. The task runs until it
/// is dropped.
pub fn run(server: Server, registry: &Registry) -> Task {
    status::register_gauges(&server, registry);
    boxed(reconcile::run(server))
}

/// This server's settings, state and role at one moment. It owns the data that a [`ServerContext`]
/// borrows.
pub(super) struct CurrentContext {
    settings: Arc<Settings>,
    view: Arc<View>,
    raft_id: u64,
    is_leader: bool,
    now: Duration,
    wall_ms: u64,
}

impl CurrentContext {
    pub fn of(server: &Server) -> CurrentContext {
        let shared = &server.shared;
        CurrentContext {
            settings: state(server).settings.load_full(),
            is_leader: shared.role().is_leader,
            view: shared.view(),
            raft_id: server.profile.raft_id,
            now: shared.now(),
            wall_ms: shared.wall_ms(),
        }
    }

    pub fn context(&self) -> ServerContext<'_> {
        ServerContext {
            settings: &self.settings,
            view: &self.view,
            raft_id: self.raft_id,
            is_leader: self.is_leader,
            now: self.now,
            wall_ms: self.wall_ms,
            random: random_u64(),
        }
    }
}

/// Returns the client through which this server reaches the servers of another datacenter.
pub(super) async fn link(server: &Server, name: &str) -> Result<Arc<ClientAgent>, ClusterError> {
    let federation = server.profile.calls.federation();
    federation
        .ok_or(ClusterError::NoPathToDatacenter)?
        .remote(name)
        .await
}

/// Waits while it is unclear which datacenter is the primary, but no longer than `until`. Writes of
/// global ACL data and of configuration entries must go to the primary, so they cannot be routed
/// until that is decided.
pub(super) async fn await_owner(server: &Server, until: Instant) {
    let is_moving = || {
        let current = CurrentContext::of(server);
        !reconcile::is_alone(server, current.context())
            && lock(&state(server).reconciler).is_moving(current.context())
    };
    let _ = timeout_at(until, wait_while(is_moving)).await;
}

/// Waits while `condition` holds, for at most [`COPY_WAIT_MAX`]. Returns false if it still holds
/// then.
async fn wait_briefly_while(condition: impl Fn() -> bool) -> bool {
    timeout(COPY_WAIT_MAX, wait_while(condition)).await.is_ok()
}

async fn wait_while(condition: impl Fn() -> bool) {
    while condition() {
        sleep(REQUEST_POLL_INTERVAL).await;
    }
}

/// True if this datacenter has replicated every change that the primary datacenter has made so far.
pub(super) async fn is_current(server: &Server) -> Result<bool, ClusterError> {
    let current = CurrentContext::of(server);
    let context = current.context();
    let token = current.context().token();
    for scope in context.owned_scopes() {
        // The position in the primary's log up to which this datacenter has replicated `scope`.
        let cursor = context
            .view
            .copies()
            .streams()
            .get(&scope)
            .and_then(|stream| stream.cursor);
        let is_scope_current = match cursor {
            Some(_) => {
                let query = CopyQuery {
                    scope,
                    after: cursor,
                    detail: CopyDetail::Position,
                };
                let no_wait = None;
                let answer =
                    follow::changes(server, context.primary(), query, &token, no_wait).await?;
                answer.is_some_and(|answer| !answer.has_news)
            }
            // The caller waits to start the service mesh, which needs the primary's intentions but
            // not its ACL tokens. So do not wait for the first replication of the ACL data.
            None if scope == CopyScope::Access => true,
            // Without a position in its log, the primary cannot be asked for newer changes. Use the
            // status of the local replication task instead.
            None => state(server)
                .status(&scope)
                .is_some_and(|status| status.behind_since.is_none()),
        };
        if !is_scope_current {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Proposes the commands in this datacenter, in order. Returns false if the precondition of a
/// command no longer holds.
///
/// If the commands store data that was replicated from another datacenter, `source` names that
/// datacenter, and is recorded as the reason for the writes. For any other commands, `source` is
/// empty.
fn store<'a>(
    server: &'a Server,
    source: &'a str,
    commands: Vec<Command>,
) -> BoxFuture<'a, Result<bool, CopyError>> {
    Box::pin(async move {
        let note = if source.is_empty() {
            None
        } else {
            Some(Box::new(WriteNote {
                address: None,
                reason: format!("copied from datacenter {source}"),
            }))
        };
        for command in commands {
            let write = Write {
                note: note.clone(),
                ..Write::of_server()
            };
            // Only a client's write has an origin, the id by which its retries are recognised.
            let origin = None;
            let message = match server.write_here(command, write, origin).await {
                Ok(Outcome::Flag(false)) => return Ok(false),
                Ok(Outcome::Refused(refusal)) => {
                    format!("this datacenter refuses the copies: {refusal}")
                }
                Ok(_) => continue,
                Err(error) => format!("this datacenter cannot store the copies: {error}"),
            };
            return Err(CopyError::Request(message));
        }
        Ok(true)
    })
}

/// Converts an error from a read of the source datacenter into an explanation for the operator.
pub(super) fn source_error(error: ClusterError) -> CopyError {
    let message = match error {
        ClusterError::Denied(Denial::Disabled) => {
            "the source datacenter has access control off".to_owned()
        }
        ClusterError::Denied(denial) => return CopyError::Denied(denial.to_string()),
        ClusterError::NoPathToDatacenter => {
            "the source datacenter is not in the WAN pool".to_owned()
        }
        ClusterError::NoLeader | ClusterError::LeadershipLost => {
            "the source datacenter does not answer, or has no leader".to_owned()
        }
        error => format!("cannot read from the source datacenter: {error}"),
    };
    CopyError::Request(message)
}
