//! The state of replication between datacenters, which a server's background tasks share with each
//! other and with request handlers.
//!
//! A *copy* is the rows that this datacenter replicates from another one, usually the primary. A
//! `CopyScope` says which rows a copy covers.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use tokio::sync::{Notify, Semaphore, watch};
use tribune_federation::{CopyError, CopyStatus, OwnershipReconciler, Settings};
use tribune_state::View;
use tribune_state::replication::{CopyScope, RowId};

/// The maximum number of unknown tokens that are looked up in the primary at once. Requests with
/// further unknown tokens are refused.
const LOOKUPS_MAX: usize = 256;

#[derive(Debug)]
pub struct CopiesState {
    pub(super) settings: ArcSwap<Settings>,
    /// Wakes the task that starts and stops replication, after the settings have changed or another
    /// datacenter has become the primary.
    pub(super) changed: Notify,
    /// The state machine that decides which datacenter this one treats as the primary, and when
    /// this one takes over that role. A background task runs it periodically.
    pub(super) reconciler: Mutex<OwnershipReconciler>,
    /// The latest replication status for each kind of data that comes from another datacenter:
    /// ACLs, configuration entries, and each KV prefix.
    pub(super) statuses: Mutex<HashMap<CopyScope, CopyStatus>>,
    pub(super) announcement: watch::Sender<Announcement>,
    /// Limits how many unknown tokens are looked up in the primary at once.
    pub(super) lookups: Semaphore,
}

/// What a server announces in its WAN gossip tags about the primary datacenter and about
/// replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// The name of the primary datacenter. It is `None` if neither ACL data nor configuration
    /// entries are replicated between datacenters.
    pub primary: Option<String>,
    /// The last promotion of a datacenter to primary, in the form `TERM/DATACENTER`, or `None`
    /// before the first one.
    pub promotion: Option<String>,
    /// True if this server's replication token does not work. Each server has its own token.
    pub has_bad_token: bool,
}

impl CopiesState {
    pub fn new(settings: Settings) -> CopiesState {
        // Choose the initial value of the gossip tag that names the primary datacenter. The tag is
        // only needed if data is replicated from the primary, which is always the case with ACLs
        // enabled. Without ACLs it depends on the stored cluster state, which is not loaded yet. So
        // leave the tag out for now, and let the replication loop add it later if necessary.
        let primary = settings.has_acl.then(|| settings.primary.clone());
        CopiesState {
            settings: ArcSwap::from_pointee(settings),
            changed: Notify::new(),
            reconciler: Mutex::default(),
            statuses: Mutex::default(),
            announcement: watch::Sender::new(Announcement {
                primary,
                ..Default::default()
            }),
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

    pub(crate) fn status(&self, scope: &CopyScope) -> Option<CopyStatus> {
        lock(&self.statuses).get(scope).cloned()
    }

    /// True if this row exists only in this datacenter, and never existed in the datacenter that
    /// this one replicates.
    pub(crate) fn is_own(&self, view: &View, id: &RowId) -> bool {
        if view.copies().is_only_here(id) {
            return true;
        }
        // The stored state normally lists the rows that exist only in this datacenter, and `id` is
        // not on that list. But the list is not maintained while some servers run an older version
        // of Tribune. During that time, replication stops with the error `OwnRows` when it finds
        // rows that exist only here. So also check whether that error names `id`.
        lock(&self.statuses)
            .values()
            .any(|status| match &status.error {
                Some(CopyError::OwnRows(rows)) => rows.contains(id),
                _ => false,
            })
    }
}

impl Default for CopiesState {
    fn default() -> CopiesState {
        CopiesState::new(Settings::default())
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
