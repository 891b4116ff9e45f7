//! Notes that a client has asked for the certificate of a name that the CA could not validate. The
//! client's connection shows that the name may lead to this balancer now.
//! Invariant: only the names that the schedule waits for take memory, whatever clients ask for.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tribune_ordering::CollectOrdered as _;

#[derive(Default)]
pub(crate) struct Visits {
    /// Each name with true once a client has asked for it.
    watched: Mutex<HashMap<String, bool>>,
    first_visit: Notify,
}

impl Visits {
    pub fn note(&self, name: &str) {
        if let Some(is_visited @ false) = self.watched().get_mut(name) {
            *is_visited = true;
            self.first_visit.notify_one();
        }
    }

    /// Notes visits for exactly these names from now on.
    pub fn set_watched(&self, names: BTreeSet<&str>) {
        let mut watched = self.watched();
        watched.retain(|name, _| names.contains(name.as_str()));
        for name in names {
            watched.entry(name.to_owned()).or_default();
        }
    }

    /// The watched names that a client has asked for.
    pub fn visited(&self) -> BTreeSet<String> {
        let watched = self.watched();
        let visited = watched.iter().filter(|(_, is_visited)| **is_visited);
        visited.map(|(name, _)| name.clone()).collect_set()
    }

    /// An attempt answers all visits before it.
    pub fn forget(&self, name: &str) {
        self.watched().remove(name);
    }

    /// Returns after the first visit of any name. Only one task may wait.
    pub async fn first_visit(&self) {
        self.first_visit.notified().await;
    }

    fn watched(&self) -> MutexGuard<'_, HashMap<String, bool>> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
