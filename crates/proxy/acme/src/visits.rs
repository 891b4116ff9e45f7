//! Records visits: TLS handshakes in which a client asks for a name that the CA could not validate.
//! Such a connection suggests that the name now resolves to this balancer.
//!
//! Invariant: only the names passed to `set_watched` use memory, whatever clients ask for.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tribune_ordering::CollectOrdered as _;

#[derive(Default)]
pub(crate) struct Visits {
    /// The host names for which a certificate order failed because the CA could not reach them. The
    /// value is true once a client has requested the name in a TLS handshake. That shows that the
    /// name leads to this load balancer, so the CA can probably reach it too, and the order is
    /// worth retrying.
    watched: Mutex<HashMap<String, bool>>,
    first_visit: Notify,
}

impl Visits {
    /// Records that a client has requested the host name `name` in a TLS handshake. Names that were
    /// not passed to `set_watched` are ignored.
    pub fn note(&self, name: &str) {
        if let Some(is_visited) = self.watched().get_mut(name)
            && !*is_visited
        {
            *is_visited = true;
            self.first_visit.notify_one();
        }
    }

    /// Sets the host names to watch, and forgets all others. These are the names that the CA has
    /// failed to reach. If a client then connects under one of them, the CA can probably reach it
    /// too, so its certificate order is retried early.
    pub fn set_watched(&self, names: BTreeSet<&str>) {
        let mut watched = self.watched();
        watched.retain(|name, _| names.contains(name.as_str()));
        for name in names {
            watched.entry(name.to_owned()).or_default();
        }
    }

    /// Returns the host names that the CA has failed to reach (see `set_watched`), but that a
    /// client has since requested in a TLS handshake.
    pub fn visited(&self) -> BTreeSet<String> {
        let watched = self.watched();
        let visited = watched.iter().filter(|(_, is_visited)| **is_visited);
        visited.map(|(name, _)| name.clone()).collect_set()
    }

    /// Forgets that clients have requested `name` in TLS handshakes. Such a handshake triggers a
    /// retry of a failed certificate order. This is called when an order starts, so that the same
    /// handshake cannot trigger a second retry.
    pub fn forget(&self, name: &str) {
        self.watched().remove(name);
    }

    /// Waits until a client's TLS handshake requests one of the names passed to `set_watched`. Only
    /// the first handshake for each name counts. Only one task may wait.
    pub async fn first_visit(&self) {
        self.first_visit.notified().await;
    }

    fn watched(&self) -> MutexGuard<'_, HashMap<String, bool>> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
