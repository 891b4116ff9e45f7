//! A catalog watch is one query that the caller of this crate runs on behalf of the backends.

use std::collections::BTreeSet;
use std::sync::{Mutex, Weak};

use tokio::sync::watch;
use tribune_api::health::CheckServiceNode;
use tribune_balancer::proxy::Instances;

use super::source::{CatalogWatchRequest, Source};
use super::{Backends, Rows, SharedRow};
use crate::edge::State;
use crate::lock;

/// Passes the results of one catalog query to the backends that need them.
pub struct CatalogWatch {
    source: Source,
    receiver: Receiver,
}

enum Receiver {
    Backends {
        needed: watch::Receiver<()>,
        state: Weak<Mutex<State>>,
    },
    /// A service that the host of a request has asked for, with `service = "*"`.
    Host(Instances),
}

impl CatalogWatch {
    pub(crate) fn new(request: CatalogWatchRequest, state: Weak<Mutex<State>>) -> CatalogWatch {
        match request {
            CatalogWatchRequest::Backends { source, needed } => CatalogWatch {
                source,
                receiver: Receiver::Backends { needed, state },
            },
            CatalogWatchRequest::Host { source, instances } => CatalogWatch {
                source,
                receiver: Receiver::Host(instances),
            },
        }
    }

    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Waits until no backend needs this watch anymore.
    pub async fn unused(&self) {
        match &self.receiver {
            Receiver::Backends { needed, .. } => drop(needed.clone().changed().await),
            Receiver::Host(instances) => instances.unused().await,
        }
    }

    /// Returns the nodes whose instances are missing from `rows`. Before [`Self::set_rows`], the
    /// caller looks these nodes up in the catalog to learn whether they have left the cluster.
    pub fn missing_nodes(&self, rows: &[CheckServiceNode]) -> BTreeSet<String> {
        match &self.receiver {
            Receiver::Backends { .. } => self
                .update(|backends| backends.missing_nodes(&self.source, rows))
                .unwrap_or_default(),
            Receiver::Host(instances) => instances.nodes_missing_from(rows),
        }
    }

    /// Passes on a query result. `left` contains the nodes that have left the cluster. Returns
    /// false if no backend needs this watch anymore.
    pub fn set_rows(&self, rows: Vec<CheckServiceNode>, left: &BTreeSet<String>) -> bool {
        match &self.receiver {
            Receiver::Backends { .. } => self.set(Rows::new(
                rows.into_iter().map(SharedRow::new).collect(),
                left,
            )),
            Receiver::Host(instances) => instances.set_rows(&rows, left),
        }
    }

    /// Removes all instances, because the agent does not let the balancer read any. Returns false
    /// if no backend needs this watch anymore.
    pub fn hide(&self) -> bool {
        match &self.receiver {
            Receiver::Backends { .. } => self.set(Rows::hidden()),
            Receiver::Host(instances) => instances.hide().is_some(),
        }
    }

    fn set(&self, rows: Rows) -> bool {
        self.update(|backends| backends.set_followed(&self.source, rows))
            .is_some()
    }

    /// Applies `update` to the backends, or returns `None` if this watch is no longer needed. An
    /// outdated watch must change nothing, because a newer watch may have the same source.
    fn update<T>(&self, update: impl FnOnce(&mut Backends) -> T) -> Option<T> {
        let Receiver::Backends { needed, state } = &self.receiver else {
            return None;
        };
        let state = state.upgrade()?;
        let mut state = lock(&state);
        let is_needed = needed.has_changed().is_ok();
        if !is_needed {
            return None;
        }
        Some(state.update_backends(update))
    }
}
