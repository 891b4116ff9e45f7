//! One query of the catalog that the owner of a front door runs for its backends.

use std::collections::BTreeSet;
use std::sync::{Mutex, Weak};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tribune_api::health::CheckServiceNode;
use tribune_balancer::proxy::Instances;

use super::source::{Demand, Source};
use super::{Backends, Rows};
use crate::edge::State;
use crate::lock;

/// Takes the answers of one query. Its methods work like those of [`Instances`].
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
            Demand::Backends { source, needed } => {
                Feed { source, receiver: Receiver::Backends { needed, state } }
            }
            Demand::Host { source, instances } => {
                Feed { source, receiver: Receiver::Host(instances) }
            }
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

    /// The nodes to look up before [`Feed::take_over`] with this answer.
    pub fn missing_nodes(&self, answer: &[u8]) -> BTreeSet<String> {
        if let Receiver::Host(instances) = &self.receiver {
            return instances.missing_nodes(answer);
        }
        // Usually there are instances, and the answer need not be read twice.
        let rows = (answer.len() <= SHORT_ANSWER_BYTES).then(|| parse(answer).ok()).flatten();
        let (service, source) = (&self.source.service, Some(&self.source));
        rows.and_then(|rows| self.update(|backends| backends.missing_nodes(service, source, &rows)))
            .unwrap_or_default()
    }

    /// Takes an answer, with the nodes that have left the cluster. Returns the time to wait before
    /// the next one, or none if no backend needs it any more.
    pub fn take_over(&self, answer: &[u8], left: &BTreeSet<String>) -> Option<Duration> {
        if let Receiver::Host(instances) = &self.receiver {
            return instances.take_over(answer, left);
        }
        let began = Instant::now();
        match parse(answer) {
            Ok(rows) => self.set(Rows::new(rows, left), began),
            Err(error) => {
                tracing::warn!(
                    service = self.source.service, %error,
                    "a load balancer cannot read its instances; it uses the last known ones"
                );
                Some(PAUSE_AFTER_ERROR)
            }
        }
    }

    /// The same if the token may read no instance.
    pub fn hide(&self) -> Option<Duration> {
        match &self.receiver {
            Receiver::Backends { .. } => self.set(Rows::hidden(), Instant::now()),
            Receiver::Host(instances) => instances.hide(),
        }
    }

    fn set(&self, rows: Rows, began: Instant) -> Option<Duration> {
        self.update(|backends| backends.set_followed(&self.source, rows))?;
        Some(Instances::pause_after(began.elapsed()))
    }

    /// None if no backend needs this feed any more. A newer one may have the same source.
    fn update<T>(&self, update: impl FnOnce(&mut Backends) -> T) -> Option<T> {
        let Receiver::Backends { needed, state } = &self.receiver else { return None };
        let state = state.upgrade()?;
        let mut state = lock(&state);
        needed.has_changed().is_ok().then(|| state.update_backends(update))
    }
}

fn parse(answer: &[u8]) -> serde_json::Result<Vec<CheckServiceNode>> {
    serde_json::from_slice(answer).map(Option::unwrap_or_default)
}

/// A longer answer has instances that pass their checks, or many that fail them.
const SHORT_ANSWER_BYTES: usize = 64 << 10;
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(1);
