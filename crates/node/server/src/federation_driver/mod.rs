//! Carries out the decisions of the `federation` crate: replicating rows from other datacenters,
//! routing writes to the primary datacenter, and moving the role of primary. See ADR 34.
//!
//! Datacenters that are linked form a *federation*. Its *primary* owns the ACL data and the
//! configuration entries, so "owner" in a name means the primary. A *copy* is the rows that this
//! datacenter replicates from another one, its *source*. A *scope* names one kind of such rows. A
//! secondary decides every request with its copies, so it works without the primary.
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

/// True if other datacenters replicate from this one as their primary, and none of its servers is
/// too old to record deletions.
///
/// Such a datacenter must record the deletion of a row even when it does not have that row. It can
/// lose rows by restoring an older backup, while the secondaries still have them. The recorded
/// deletion makes the secondaries delete the row too.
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

/// True if this datacenter's copies of the primary's data are up to date, so that the service mesh
/// may start to trust the primary's CA roots.
///
/// ACL data whose first replication has not finished does not count, because the mesh needs the
/// primary's intentions but not its ACL tokens.
pub(super) async fn is_current(server: &Server) -> Result<bool, ClusterError> {
    let snapshot = CurrentContext::of(server);
    let context = snapshot.context();
    let token = context.token();
    // The primary's scopes are ACL data (`Access`) and configuration entries (`Entries`).
    let scopes_of_primary = context.owned_scopes();
    for scope in scopes_of_primary {
        // The position in the primary's log up to which this datacenter has replicated `scope`.
        let cursor = context
            .view
            .copies()
            .streams()
            .get(&scope)
            .and_then(|stream| stream.cursor);
        let is_first_replication_done = cursor.is_some();
        let is_scope_current = if is_first_replication_done {
            let query = CopyQuery {
                scope,
                after: cursor,
                detail: CopyDetail::Position,
            };
            let no_wait = None;
            let answer = follow::changes(server, context.primary(), query, &token, no_wait).await?;
            // There is no `answer` if the primary runs a version that is too old for the query.
            answer.is_some_and(|answer| !answer.has_news)
        } else {
            // The first replication of `scope` has not finished, so there is no log position from
            // which to ask the primary for newer changes. Treat ACL data as up to date regardless,
            // because the service mesh can start without it. For other data, rely on the
            // replication task's status.
            scope == CopyScope::Access || has_task_caught_up(server, &scope)
        };
        if !is_scope_current {
            return Ok(false);
        }
    }
    Ok(true)
}

/// True if this server's task that replicates `scope` has started, and reports no lag.
fn has_task_caught_up(server: &Server, scope: &CopyScope) -> bool {
    state(server)
        .status(scope)
        .is_some_and(|status| status.behind_since.is_none())
}

/// Proposes the commands in this datacenter, in order. Returns false if the precondition of a
/// command no longer holds.
///
/// `copied_from` names the datacenter from which the data was replicated, and is recorded as the
/// reason for the writes. It is empty if the commands store no replicated data.
fn store<'a>(
    server: &'a Server,
    copied_from: &'a str,
    commands: Vec<Command>,
) -> BoxFuture<'a, Result<bool, CopyError>> {
    Box::pin(async move {
        let is_replicated = !copied_from.is_empty();
        let note = is_replicated.then(|| {
            Box::new(WriteNote {
                address: None,
                reason: format!("copied from datacenter {copied_from}"),
            })
        });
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
