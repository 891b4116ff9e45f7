//! The catalog of the cluster, and the writes that it has not applied yet.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tribune_agent_core::CatalogSnapshot;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::catalog::{CatalogCommand, CheckRow, NodeRow, ServiceRow};
use tribune_state::ids::{LogIndex, NodeName};
use tribune_state::{Command, Entry, Outcome, Stamp, Store, View};

use crate::agent::desired::NODE;
use crate::agent::invariants::foreign::Foreign;
use crate::agent::model::Item;

/// The cluster.
#[derive(Debug, Default)]
pub struct Cluster {
    store: Store,
    pub log: VecDeque<Write>,
    /// The time at which the last write in the log is applied.
    pub done_at: Duration,
    pub write_behavior: WriteBehavior,
    /// True while reads are slow.
    pub reads_slow: bool,
    /// The number of writes by the agent.
    pub writes: u64,
    /// The last external change of each service and check on the agent's node, as a number of the
    /// model.
    pub external_changes: SortedMap<Item, u64>,
    /// All tags that each service has ever had in the catalog.
    pub tags: SortedMap<String, SortedSet<Vec<String>>>,
    /// The rows that do not belong to the agent, as last written.
    pub foreign: Foreign,
}

impl Cluster {
    pub fn view(&self) -> View {
        self.store.view()
    }

    /// The agent's node.
    pub fn node(&self) -> Option<Arc<NodeRow>> {
        self.view().catalog().node(&NODE.into()).cloned()
    }

    pub fn service(&self, id: &str) -> Option<Arc<ServiceRow>> {
        self.view()
            .catalog()
            .service(&NODE.into(), &id.into())
            .cloned()
    }

    pub fn check(&self, id: &str) -> Option<Arc<CheckRow>> {
        self.view()
            .catalog()
            .check(&NODE.into(), &id.into())
            .cloned()
    }

    /// The rows of the agent's node in the catalog.
    pub fn services(&self) -> Vec<Arc<ServiceRow>> {
        snapshot(&self.view()).services
    }

    pub fn checks(&self) -> Vec<Arc<CheckRow>> {
        snapshot(&self.view()).checks
    }

    /// True if an external writer has changed the item since then.
    pub fn changed_externally_since(&self, item: &Item, seq: u64) -> bool {
        self.external_changes.get(item).is_some_and(|at| *at >= seq)
    }

    /// True if a service ever had these tags in the catalog.
    pub fn had_tags(&self, id: &str, tags: &[String]) -> bool {
        self.tags.get(id).is_some_and(|all| all.contains(tags))
    }

    /// The number of writes that are not applied yet.
    pub fn waiting(&self) -> usize {
        self.log.len()
    }

    pub fn apply(&mut self, command: CatalogCommand) -> Outcome {
        let at = LogIndex(self.store.at().0 + 1);
        let command = Command::Catalog(command);
        self.store
            .apply(&Entry {
                at,
                stamp: Stamp::default(),
                command,
            })
            .outcome
    }

    pub fn services_now(&self) -> BTreeSet<String> {
        self.services()
            .iter()
            .map(|row| row.id.to_string())
            .collect()
    }
}

/// How the cluster treats the agent's writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteBehavior {
    #[default]
    Well,
    /// Some are lost.
    Loses,
    /// Some are refused.
    Refuses,
    /// Some are applied, but their answers are lost.
    Silent,
    /// Some are applied after the agent has given up.
    Late,
    /// They are slow.
    Slow,
}

/// A write that is not applied yet.
#[derive(Debug)]
pub struct Write {
    pub at: Duration,
    pub command: CatalogCommand,
    pub by: Writer,
}

/// The writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    ExternalWrite,
    /// The agent. `number` counts its writes. If `reports` is false, it does not get the result.
    Agent {
        number: u64,
        epoch: u64,
        reports: bool,
    },
}

/// The part of a state that the agent reads.
pub fn snapshot(view: &View) -> CatalogSnapshot {
    let name = NodeName::from(NODE);
    CatalogSnapshot {
        node: view.catalog().node(&name).cloned(),
        services: view.catalog().services_on(&name).cloned().collect(),
        checks: view.catalog().checks_on(&name).cloned().collect(),
    }
}
