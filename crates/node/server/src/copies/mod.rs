//! Carries out what the crate `federation` decides: the copying from other datacenters, the way of
//! writes to their owner, and moves of the primary. See ADR 34.
//!
//! A secondary decides every request with its own copies, so it goes on without the primary.

mod arrange;
pub(super) mod calls;
mod follow;
mod purge_progress;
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
use tribune_federation::{CopyError, Site};
use tribune_metrics::Registry;
use tribune_replica::requests::ServerAccess as _;
use tribune_state::acl::Denial;
use tribune_state::copies::{CopyDetail, CopyQuery, CopyScope};
use tribune_state::level::LEVEL_DELETIONS;
use tribune_state::{Command, Outcome, View};

pub(crate) use self::arrange::known_datacenters;
use self::shared::lock;
pub use self::shared::{Announcement, CopiesState};
use super::Server;

/// How soon a task notices a change of this server's state, role or settings.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The same while a request waits for it.
const REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A write waits this long for a move of the primary. Its client agent waits a little longer.
pub(super) const MOVE_WAIT_MAX: Duration = Duration::from_secs(6);
/// A request waits this long for the primary to confirm its token, and a write for its copy.
pub(super) const COPY_WAIT_MAX: Duration = Duration::from_secs(2);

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
    fn from(why: String) -> CallError {
        CallError::Failed(why)
    }
}

impl From<&str> for CallError {
    fn from(why: &str) -> CallError {
        CallError::Failed(why.to_owned())
    }
}

pub fn state(server: &Server) -> &CopiesState {
    &server.profile.calls.copies
}

/// True if this server's datacenter owns the tokens and the mesh's entries.
pub fn is_primary(server: &Server) -> bool {
    SiteNow::of(server).site().is_primary()
}

/// True if it may be the primary of other datacenters, and can record deletions for them.
pub fn is_source(server: &Server) -> bool {
    let now = SiteNow::of(server);
    now.site().is_primary()
        && now.view.system().level >= LEVEL_DELETIONS
        && !arrange::is_alone(server, now.site())
}

/// Runs until it is dropped.
pub fn run(server: Server, registry: &Registry) -> Task {
    status::register_gauges(&server, registry);
    boxed(arrange::run(server))
}

/// Owns what a [`Site`] refers to.
pub(super) struct SiteNow {
    settings: Arc<Settings>,
    view: Arc<View>,
    raft_id: u64,
    is_leader: bool,
    now: Duration,
    wall_ms: u64,
}

impl SiteNow {
    pub fn of(server: &Server) -> SiteNow {
        let shared = &server.shared;
        SiteNow {
            settings: state(server).settings.load_full(),
            is_leader: shared.role().is_leader,
            view: shared.view(),
            raft_id: server.profile.raft_id,
            now: shared.now(),
            wall_ms: shared.wall_ms(),
        }
    }

    pub fn site(&self) -> Site<'_> {
        let SiteNow {
            raft_id,
            is_leader,
            now,
            wall_ms,
            ..
        } = *self;
        let settings = &*self.settings;
        let view = &*self.view;
        let random = random_u64();
        Site {
            settings,
            view,
            raft_id,
            is_leader,
            now,
            wall_ms,
            random,
        }
    }
}

/// The servers of another datacenter.
pub(super) async fn link(server: &Server, name: &str) -> Result<Arc<ClientAgent>, ClusterError> {
    let federation = server.profile.calls.federation();
    federation
        .ok_or(ClusterError::NoPathToDatacenter)?
        .remote(name)
        .await
}

/// Waits while it is unclear which datacenter is the primary.
pub(super) async fn await_owner(server: &Server, until: Instant) {
    let is_moving = || {
        let now = SiteNow::of(server);
        !arrange::is_alone(server, now.site())
            && lock(&state(server).arranger).is_moving(now.site())
    };
    let _ = timeout_at(until, wait_while(is_moving)).await;
}

/// Waits for a change of the copies, for at most [`COPY_WAIT_MAX`]. False if it has not come.
async fn await_end_of(condition: impl Fn() -> bool) -> bool {
    timeout(COPY_WAIT_MAX, wait_while(condition)).await.is_ok()
}

async fn wait_while(condition: impl Fn() -> bool) {
    while condition() {
        sleep(REQUEST_POLL_INTERVAL).await;
    }
}

/// True if the copies of the primary's rows have all that it has now.
pub(super) async fn is_current(server: &Server) -> Result<bool, ClusterError> {
    let now = SiteNow::of(server);
    let site = now.site();
    let token = now.site().token();
    for scope in site.owned_scopes() {
        let after = site
            .view
            .copies()
            .streams()
            .get(&scope)
            .and_then(|stream| stream.cursor);
        let is_current = match after {
            Some(_) => {
                let query = CopyQuery {
                    scope,
                    after,
                    detail: CopyDetail::Position,
                };
                let answer = follow::changes(server, site.primary(), query, &token, None).await?;
                answer.is_some_and(|answer| !answer.has_news)
            }
            // The mesh can do without the tokens' first copy.
            None if scope == CopyScope::Access => true,
            None => state(server)
                .status(&scope)
                .is_some_and(|it| it.behind_since.is_none()),
        };
        if !is_current {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Writes here, in order. False if the condition of a command did not hold.
fn store<'a>(
    server: &'a Server,
    source: &'a str,
    commands: Vec<Command>,
) -> BoxFuture<'a, Result<bool, CopyError>> {
    Box::pin(async move {
        let reason = format!("copied from datacenter {source}");
        let note = (!source.is_empty()).then(|| {
            Box::new(WriteNote {
                address: None,
                reason,
            })
        });
        for command in commands {
            let write = Write {
                note: note.clone(),
                ..Write::of_server()
            };
            let why = match server.write_here(command, write, None).await {
                Ok(Outcome::Flag(false)) => return Ok(false),
                Ok(Outcome::Refused(why)) => format!("this datacenter refuses the copies: {why}"),
                Ok(_) => continue,
                Err(why) => format!("this datacenter cannot store the copies: {why}"),
            };
            return Err(CopyError::Request(why));
        }
        Ok(true)
    })
}

/// Why the source of a copy cannot be read.
pub(super) fn source_error(error: ClusterError) -> CopyError {
    CopyError::Request(match error {
        ClusterError::Denied(Denial::Disabled) => {
            "the source datacenter has access control off".to_owned()
        }
        ClusterError::Denied(why) => return CopyError::Denied(why.to_string()),
        ClusterError::NoPathToDatacenter => {
            "the source datacenter is not in the WAN pool".to_owned()
        }
        ClusterError::NoLeader | ClusterError::LeadershipLost => {
            "the source datacenter does not answer, or has no leader".to_owned()
        }
        error => format!("cannot read from the source datacenter: {error}"),
    })
}
