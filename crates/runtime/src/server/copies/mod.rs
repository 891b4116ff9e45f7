//! Carries out what the crate `federation` decides: the copying from other datacenters, the way of
//! writes to their owner, and moves of the primary. See ADR 34.
//!
//! A secondary decides every request with its own copies, so it goes on without the primary.

mod arrange;
pub(super) mod calls;
mod earlier;
mod erasure;
mod follow;
pub(super) mod lookup;
pub(super) mod status;
pub(super) mod writes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep};
pub use tribune_federation::Settings;
use tribune_federation::{Arranger, CopyError, CopyStatus, Site};
use tribune_replica::requests::ServerAccess as _;
use tribune_state::copies::{CopyScope, RowId};
use tribune_state::{Command, Outcome, View};

use super::Server;
use crate::client_agent::ClientAgent;
use crate::cluster::{ClusterError, Write, WriteNote};
use crate::entropy::random_u64;
use crate::metrics::Registry;
use crate::task::{Task, boxed};

/// How soon a task notices a change of this server's state, role or settings.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The same while a request waits for it.
const REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A write waits this long for a move of the primary. Its client agent waits a little longer.
pub(super) const MOVE_WAIT_MAX: Duration = Duration::from_secs(6);
/// A request waits this long for the primary to confirm its token, and a write for its copy.
pub(super) const COPY_WAIT_MAX: Duration = Duration::from_secs(2);
/// So many unknown tokens are looked up at once. Further ones are refused.
const LOOKUPS_MAX: usize = 256;

#[derive(Debug)]
pub struct CopiesState {
    settings: ArcSwap<Settings>,
    /// Wakes the task that arranges the copies.
    changed: Notify,
    arranger: Mutex<Arranger>,
    statuses: Mutex<BTreeMap<CopyScope, CopyStatus>>,
    announcement: watch::Sender<Announcement>,
    lookups: Semaphore,
}

/// What a server tells the WAN pool about the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// None without access control.
    pub primary: Option<String>,
    /// `TERM/DATACENTER`; none before the first promotion.
    pub promotion: Option<String>,
}

impl CopiesState {
    pub fn new(settings: Settings) -> CopiesState {
        let primary = settings.has_acl.then(|| settings.primary.clone());
        CopiesState {
            settings: ArcSwap::from_pointee(settings),
            changed: Notify::new(),
            arranger: Mutex::default(),
            statuses: Mutex::default(),
            announcement: watch::Sender::new(Announcement { primary, promotion: None }),
            lookups: Semaphore::new(LOOKUPS_MAX),
        }
    }

    pub fn set_settings(&self, settings: Settings) {
        self.settings.store(Arc::new(settings));
        self.changed.notify_one();
    }

    pub fn announcement(&self) -> watch::Receiver<Announcement> {
        self.announcement.subscribe()
    }

    pub(super) fn status(&self, scope: &CopyScope) -> Option<CopyStatus> {
        lock(&self.statuses).get(scope).cloned()
    }

    /// True for a row that its source never had.
    pub(super) fn is_own(&self, view: &View, id: &RowId) -> bool {
        let names_it = |status: &CopyStatus| matches!(&status.error, Some(CopyError::OwnRows(rows)) if rows.contains(id));
        view.copies().is_only_here(id) || lock(&self.statuses).values().any(names_it)
    }
}

impl Default for CopiesState {
    fn default() -> CopiesState {
        CopiesState::new(Settings::default())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn state(server: &Server) -> &CopiesState {
    &server.profile.calls.copies
}

/// True if this server's datacenter owns the tokens and the mesh's entries.
pub fn is_primary(server: &Server) -> bool {
    SiteNow::of(server).site().is_primary()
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
        let SiteNow { raft_id, is_leader, now, wall_ms, .. } = *self;
        let (settings, view, random) = (&*self.settings, &*self.view, random_u64());
        Site { settings, view, raft_id, is_leader, now, wall_ms, random }
    }
}

/// The servers of another datacenter.
pub(super) async fn link(server: &Server, name: &str) -> Result<Arc<ClientAgent>, ClusterError> {
    let federation = server.profile.calls.federation();
    federation.ok_or(ClusterError::NoPathToDatacenter)?.remote(name).await
}

/// Waits while it is unclear which datacenter is the primary.
pub(super) async fn await_owner(server: &Server, until: Instant) {
    let is_moving = || {
        let now = SiteNow::of(server);
        !arrange::is_alone(server, now.site())
            && lock(&state(server).arranger).is_moving(now.site())
    };
    while is_moving() && Instant::now() < until {
        sleep(REQUEST_POLL_INTERVAL).await;
    }
}

/// Writes here, in order. False if the condition of a command did not hold.
async fn store(server: &Server, source: &str, commands: Vec<Command>) -> Result<bool, CopyError> {
    let reason = format!("copied from datacenter {source}");
    let note = (!source.is_empty()).then(|| Box::new(WriteNote { address: None, reason }));
    for command in commands {
        let write = Write { note: note.clone(), ..Write::of_server() };
        let why = match server.write_here(command, write, None).await {
            Ok(Outcome::Flag(false)) => return Ok(false),
            Ok(Outcome::Refused(why)) => format!("this datacenter refuses the copies: {why}"),
            Ok(_) => continue,
            Err(why) => format!("this datacenter cannot store the copies: {why}"),
        };
        return Err(CopyError::Request(why));
    }
    Ok(true)
}

/// Why the source of a copy cannot be read.
pub(super) fn source_error(error: ClusterError) -> CopyError {
    CopyError::Request(match error {
        ClusterError::Denied(tribune_state::acl::Denial::Disabled) => {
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
