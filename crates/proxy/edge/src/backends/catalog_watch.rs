//! Delivers the instances of services from the catalog to the backends of the load balancer.
//!
//! This crate does not query the catalog itself. Its caller gets a `CatalogWatch` for each query,
//! runs the query that `source` describes, and passes each result to `set_rows`, until `unused`
//! returns.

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
    recipient: Recipient,
}

/// Where a `CatalogWatch` delivers the service instances that its catalog query returns.
enum Recipient {
    /// The normal case: the watched service instances go to the load balancer's backends, which are
    /// stored in `state`. A backend is the set of instances to which a route sends its traffic.
    Backends {
        /// Only the closing of this channel matters: it means that no backend needs the query.
        needed: watch::Receiver<()>,
        state: Weak<Mutex<State>>,
    },
    /// The results go to the instance list of a single service. This is used with the setting
    /// `service = "*"`, where the host name of each HTTP request selects the service.
    Host(Instances),
}

impl CatalogWatch {
    pub(crate) fn new(request: CatalogWatchRequest, state: Weak<Mutex<State>>) -> CatalogWatch {
        match request {
            CatalogWatchRequest::Backends { source, needed } => CatalogWatch {
                source,
                recipient: Recipient::Backends { needed, state },
            },
            CatalogWatchRequest::Host { source, instances } => CatalogWatch {
                source,
                recipient: Recipient::Host(instances),
            },
        }
    }

    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Waits until no backend needs this watch anymore.
    pub async fn unused(&self) {
        match &self.recipient {
            Recipient::Backends { needed, .. } => {
                let _closed = needed.clone().changed().await;
            }
            Recipient::Host(instances) => instances.unused().await,
        }
    }

    /// `rows` is a new result of the catalog query. Returns the nodes that are not in it, although
    /// the load balancer still sends requests to instances on them.
    ///
    /// The caller looks these nodes up in the catalog, and passes those that have left the cluster
    /// to [`Self::set_rows`]. Their agents may only be restarting, so if no healthy instance
    /// remains, the balancer keeps using the instances on those nodes for a while.
    pub fn missing_nodes(&self, rows: &[CheckServiceNode]) -> BTreeSet<String> {
        match &self.recipient {
            Recipient::Backends { .. } => self
                .update(|backends| backends.missing_nodes(&self.source, rows))
                .unwrap_or_default(),
            Recipient::Host(instances) => instances.nodes_missing_from(rows),
        }
    }

    /// Passes on a query result. `left_nodes` contains the nodes that have left the cluster.
    /// Returns false if no backend needs this watch anymore.
    pub fn set_rows(&self, rows: Vec<CheckServiceNode>, left_nodes: &BTreeSet<String>) -> bool {
        match &self.recipient {
            Recipient::Backends { .. } => {
                let shared_rows = rows.into_iter().map(SharedRow::new).collect();
                self.set_on_backends(Rows::new(shared_rows, left_nodes))
            }
            Recipient::Host(instances) => instances.set_rows(&rows, left_nodes),
        }
    }

    /// Removes all instances, because the agent does not let the balancer read any. Returns false
    /// if no backend needs this watch anymore.
    pub fn hide(&self) -> bool {
        match &self.recipient {
            Recipient::Backends { .. } => self.set_on_backends(Rows::hidden()),
            Recipient::Host(instances) => instances.hide().is_some(),
        }
    }

    /// Makes `rows`, the latest result of this watch's catalog query, the list of instances for
    /// every backend that uses the query. Returns false if no backend uses the query anymore.
    fn set_on_backends(&self, rows: Rows) -> bool {
        self.update(|backends| backends.set_followed(&self.source, rows))
            .is_some()
    }

    /// Applies `update` to the load balancer's backends.
    ///
    /// If the backends have stopped needing this watch, does nothing and returns `None`. A newer
    /// watch may have taken over the same catalog query, and a late result from this one must not
    /// overwrite the newer results.
    fn update<T>(&self, update: impl FnOnce(&mut Backends) -> T) -> Option<T> {
        let Recipient::Backends { needed, state } = &self.recipient else {
            return None;
        };
        let shared_state = state.upgrade()?;
        let mut state = lock(&shared_state);
        // `has_changed` fails only if the channel is closed.
        let is_needed = needed.has_changed().is_ok();
        if !is_needed {
            return None;
        }
        Some(state.update_backends(update))
    }
}
