//! What the tasks of copying share with each other, and with the requests.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use tokio::sync::{Notify, Semaphore, watch};
use tribune_federation::{Arranger, CopyError, CopyStatus, Settings};
use tribune_state::View;
use tribune_state::copies::{CopyScope, RowId};

/// So many unknown tokens are looked up at once. Further ones are refused.
const LOOKUPS_MAX: usize = 256;

#[derive(Debug)]
pub struct CopiesState {
    pub(super) settings: ArcSwap<Settings>,
    /// Wakes the task that arranges the copies.
    pub(super) changed: Notify,
    pub(super) arranger: Mutex<Arranger>,
    pub(super) statuses: Mutex<HashMap<CopyScope, CopyStatus>>,
    pub(super) announcement: watch::Sender<Announcement>,
    pub(super) lookups: Semaphore,
}

/// What a server tells the WAN pool about the primary and its copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// None if it has nothing to copy from a primary.
    pub primary: Option<String>,
    /// `TERM/DATACENTER`; none before the first promotion.
    pub promotion: Option<String>,
    /// True if it cannot copy with its replication token. Each server has its own.
    pub has_bad_token: bool,
}

impl CopiesState {
    pub fn new(settings: Settings) -> CopiesState {
        let primary = settings.has_acl.then(|| settings.primary.clone());
        CopiesState {
            settings: ArcSwap::from_pointee(settings),
            changed: Notify::new(),
            arranger: Mutex::default(),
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

    /// True for a row that its source never had.
    pub(crate) fn is_own(&self, view: &View, id: &RowId) -> bool {
        let names_it = |it: &CopyStatus| match &it.error {
            Some(CopyError::OwnRows(rows)) => rows.contains(id),
            _ => false,
        };
        view.copies().is_only_here(id) || lock(&self.statuses).values().any(names_it)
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
