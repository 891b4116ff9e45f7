//! One query of the catalog that the owner of a front door runs for its backends.

use std::collections::BTreeSet;
use std::sync::{Mutex, Weak};

use tokio::sync::watch;
use tribune_api::health::CheckServiceNode;
use tribune_balancer::proxy::Instances;

use super::source::{Demand, Source};
use super::{Backends, Rows, SharedRow};
use crate::edge::State;
use crate::lock;

/// Takes the rows that one query returns.
pub struct Feed {
    source: Source,
    receiver: Receiver,
}

enum Receiver {
    Backends {
        needed: watch::Receiver<()>,
        state: Weak<Mutex<State>>,
    },
    /// A service that the host of a request has named.
    Host(Instances),
}

impl Feed {
    pub(crate) fn new(demand: Demand, state: Weak<Mutex<State>>) -> Feed {
        match demand {
            Demand::Backends { source, needed } => Feed {
                source,
                receiver: Receiver::Backends { needed, state },
            },
            Demand::Host { source, instances } => Feed {
                source,
                receiver: Receiver::Host(instances),
            },
        }
    }

    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Waits until no backend needs it any more.
    pub async fn unused(&self) {
        match &self.receiver {
            Receiver::Backends { needed, .. } => drop(needed.clone().changed().await),
            Receiver::Host(instances) => instances.unused().await,
        }
    }

    /// The nodes to look up before [`Feed::set_rows`] with these rows.
    pub fn missing_nodes(&self, rows: &[CheckServiceNode]) -> BTreeSet<String> {
        match &self.receiver {
            Receiver::Backends { .. } => self
                .update(|backends| backends.missing_nodes(&self.source, rows))
                .unwrap_or_default(),
            Receiver::Host(instances) => instances.nodes_missing_from(rows),
        }
    }

    /// `left` has the nodes that have left the cluster. False if no backend needs more rows.
    pub fn set_rows(&self, rows: Vec<CheckServiceNode>, left: &BTreeSet<String>) -> bool {
        match &self.receiver {
            Receiver::Backends { .. } => self.set(Rows::new(
                rows.into_iter().map(SharedRow::new).collect(),
                left,
            )),
            Receiver::Host(instances) => instances.set_rows(&rows, left),
        }
    }

    /// The same if the agent does not let the balancer read any instance.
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

    /// None if no backend needs this feed any more. A newer one may have the same source.
    fn update<T>(&self, update: impl FnOnce(&mut Backends) -> T) -> Option<T> {
        let Receiver::Backends { needed, state } = &self.receiver else {
            return None;
        };
        let state = state.upgrade()?;
        let mut state = lock(&state);
        needed
            .has_changed()
            .is_ok()
            .then(|| state.update_backends(update))
    }
}
