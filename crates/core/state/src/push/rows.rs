//! The tables of pushes: parts that have arrived, rollouts, and the prefixes that nodes follow.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::service::panic_threshold::is_maintenance;
use tribune_positional::DeserializePositional;
use tribune_sorted::{SortedMap, SortedSet};

use super::progress::Follower;
use crate::catalog::{CatalogTables, CheckStatus, SERF_HEALTH};
use crate::history::{Authorship, KeyOrPrefix};
use crate::ids::{CheckId, Index, Key, NodeName, ServiceName};
use crate::kv::{KvRow, KvTables};
use crate::table::{Table, section};

/// One write or deletion of a key in a push.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Edit {
    /// The row to write. Only its key, value and flags are used.
    pub row: Arc<KvRow>,
    pub is_delete: bool,
    /// The modify index that the key must have, or 0 if the key must be absent.
    pub expected: Option<Index>,
}

impl Edit {
    pub(super) fn after(&self) -> Option<&Arc<KvRow>> {
        if self.is_delete {
            None
        } else {
            Some(&self.row)
        }
    }

    /// True if `row`, the key's present row, has the expected index, or if no index is expected.
    pub(super) fn fits(&self, row: Option<&Arc<KvRow>>) -> bool {
        self.expected
            .is_none_or(|index| index == row.map_or(Index(0), |row| row.modify_index))
    }
}

/// The steps and the timing of a staged rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct RolloutPlan {
    /// The lower-case names of the nodes that each step adds. After these steps, a final step
    /// writes the keys.
    pub steps: Vec<BTreeSet<NodeName>>,
    /// How long to wait after the last report of a step before the health checks are examined.
    pub hold_ms: u64,
    /// The longest wait for the reports of a step.
    pub timeout_ms: u64,
}

/// A staged rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The index at which the rollout began, which also identifies it.
    pub id: Index,
    pub prefix: Key,
    pub plan: Arc<RolloutPlan>,
    pub wall_ms: u64,
    pub by: Authorship,
    pub keys: u64,
    /// The index at which each step so far began.
    pub begun: Vec<Index>,
    pub end: Option<End>,
    /// The checks that were already critical when the rollout began.
    #[serde(skip)]
    pub critical: Arc<SortedSet<(NodeName, CheckId)>>,
    /// The edits, sorted by key. Once the keys are written, this holds the edits that undo the
    /// write. When the rollout ends, their values are removed.
    #[serde(skip)]
    pub edits: Arc<Vec<Edit>>,
    /// The nodes that have received the rollout's values, by lower-case name, each with the
    /// services that it had at that moment. The map is emptied when the rollout ends.
    #[serde(skip)]
    pub witnesses: Arc<SortedMap<NodeName, Instances>>,
    /// The shortest prefix through which any node applies the rollout's keys, or `None` if that is
    /// unknown. The rollout's error may contain any value below this prefix.
    #[serde(skip)]
    pub scope: Option<Key>,
}

/// Records when and how a rollout has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct End {
    pub index: Index,
    /// Why the rollout has ended early. The string is empty if all steps have passed.
    pub error: String,
    pub is_undone: bool,
}

impl Rollout {
    /// Returns the index at which the final step has written the keys, if that has happened.
    pub fn written(&self) -> Option<Index> {
        self.begun.get(self.plan.steps.len()).copied()
    }

    /// Returns the nodes of all steps that have begun so far.
    pub fn selected(&self) -> impl Iterator<Item = &NodeName> {
        self.plan.steps.iter().take(self.begun.len()).flatten()
    }

    /// Returns the index at which the step that includes `node` began, if it has begun. The name
    /// must be in lower case.
    pub(super) fn selected_at(&self, node: &NodeName) -> Option<Index> {
        let mut steps = self.plan.steps.iter().zip(&self.begun);
        steps
            .find(|(nodes, _)| nodes.contains(node))
            .map(|(_, index)| *index)
    }

    pub(super) fn edits_under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Edit> {
        let first = self.edits.partition_point(|edit| edit.row.key() < prefix);
        self.edits
            .iter()
            .skip(first)
            .take_while(|edit| edit.row.key().starts_with(prefix))
    }

    /// True if the rollout changes a key with this prefix.
    pub fn concerns(&self, prefix: &[u8]) -> bool {
        self.edits_under(prefix).next().is_some()
    }

    /// True if the rollout changes a key of `target`.
    pub(super) fn changes(&self, target: &KeyOrPrefix) -> bool {
        self.edits_under(&target.key.0)
            .next()
            .is_some_and(|edit| target.has(edit.row.key()))
    }

    /// Returns an error message if another write has changed one of the rollout's keys.
    pub fn conflict(&self, kv: &KvTables) -> Option<String> {
        conflict(&self.edits, |key| kv.get(key))
    }

    /// Returns the nodes whose reports the present step waits for. In the final step, these are all
    /// nodes that apply the rollout's keys, except those that have been down since before it began.
    pub fn followers(&self, catalog: &CatalogTables, pushes: &PushTables) -> Vec<Follower> {
        let mut followers = Vec::new();
        if self.written().is_none() {
            for node in self.selected() {
                followers.push(self.follower(catalog, pushes, node, Some(&self.prefix)));
            }
            return followers;
        }

        for node in pushes.follows.keys() {
            if catalog.node(node).is_none() || self.witnesses.contains_key(node) {
                continue;
            }
            let follower = self.follower(catalog, pushes, node, None);
            if !follower.prefixes.is_empty() && !self.was_already_down(&follower) {
                followers.push(follower);
            }
        }
        for node in self.witnesses.keys() {
            followers.push(self.follower(catalog, pushes, node, Some(&self.prefix)));
        }
        followers
    }

    /// Describes `node` as a follower of this rollout. If the node applies no prefix that the
    /// rollout changes, it is expected to apply `fallback`.
    fn follower(
        &self,
        catalog: &CatalogTables,
        pushes: &PushTables,
        node: &NodeName,
        fallback: Option<&Key>,
    ) -> Follower {
        let index = self.written().unwrap_or(self.id);
        let mut prefixes: SortedMap<Key, Index> = pushes
            .follows(node)
            .filter(|prefix| self.concerns(&prefix.0))
            .map(|prefix| (prefix.clone(), index))
            .collect();
        if prefixes.is_empty()
            && let Some(fallback) = fallback
        {
            prefixes.insert(fallback.clone(), index);
        }
        Follower::new(catalog, pushes, node, prefixes)
    }

    /// True if the node is down, and was down when the rollout began.
    fn was_already_down(&self, follower: &Follower) -> bool {
        follower.is_down
            && self
                .critical
                .contains(&(follower.node.clone(), SERF_HEALTH.into()))
    }

    /// Returns an error message if a check of one of these nodes has turned critical since the
    /// rollout began.
    pub fn new_critical(&self, catalog: &CatalogTables, followers: &[Follower]) -> Option<String> {
        let nodes: SortedSet<_> = followers.iter().map(|follower| &follower.node).collect();
        let (node, check) = critical_checks(catalog).find(|(node, check)| {
            nodes.contains(node) && !self.critical.contains(&((*node).clone(), (*check).clone()))
        })?;
        Some(format!("{node}: the check {check:?} is critical"))
    }
}

/// Returns the critical checks, each with the lower-case name of its node. Maintenance checks are
/// left out, because they say nothing about the effect of a push.
pub(super) fn critical_checks(
    catalog: &CatalogTables,
) -> impl Iterator<Item = (&NodeName, &CheckId)> {
    let critical = catalog.failing_checks().filter(|(_, check)| {
        check.status == CheckStatus::Critical && !is_maintenance(check.id.as_str())
    });
    critical.map(|(node, check)| (node, &check.id))
}

/// Returns an error message for the first edit whose key does not have the expected index.
pub(super) fn conflict<'a>(
    edits: &[Edit],
    row_of: impl Fn(&Key) -> Option<&'a Arc<KvRow>>,
) -> Option<String> {
    let changed = edits
        .iter()
        .find(|edit| !edit.fits(row_of(&edit.row.key_owned())))?;
    Some(format!(
        "{CONFLICT} {:?}",
        changed.row.key_owned().to_string()
    ))
}

/// The parts of a push that is too large for one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Staged {
    pub prefix: Key,
    /// When the last part arrived, on the clock of [`crate::system::System::running_ms`].
    pub wall_ms: u64,
    pub bytes: u64,
    #[serde(skip)]
    pub edits: Arc<Vec<Edit>>,
}

#[derive(Clone, Debug, Default)]
pub struct PushTables {
    /// The pushes whose parts are still arriving, by their random ids.
    pub(super) staged: Table<u64, Staged>,
    /// The running rollouts and the most recently ended ones, by id.
    pub(super) rollouts: Table<Index, Arc<Rollout>>,
    /// The index at which the last rollout that was dropped from `rollouts` had ended. No answer
    /// about pushes has a lower index.
    pub(super) floor: Index,
    /// The prefixes that each node applies. Names are in lower case.
    pub(super) follows: Table<NodeName, Arc<BTreeSet<Key>>>,
}

/// One piece of `PushTables` in a snapshot. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub(crate) enum PushRecord {
    Floor(Index),
    Follows(NodeName, Arc<BTreeSet<Key>>),
    Staged(u64, Staged),
    StagedEdit(u64, Edit),
    Rollout(Arc<Rollout>),
    RolloutEdit(Index, Edit),
    Critical(Index, NodeName, CheckId),
    Witness(Index, NodeName, Instances),
    Scope(Index, Key),
}

impl PushTables {
    pub fn running(&self) -> impl Iterator<Item = &Arc<Rollout>> {
        self.rollouts
            .values()
            .filter(|rollout| rollout.end.is_none())
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = &Arc<Rollout>> {
        self.rollouts.descending().map(|(_, rollout)| rollout)
    }

    /// Returns the prefixes that a node applies. The name must be in lower case.
    pub fn follows(&self, node: &NodeName) -> impl Iterator<Item = &Key> {
        self.follows
            .get(node)
            .into_iter()
            .flat_map(|prefixes| prefixes.iter())
    }

    pub(crate) fn forget_node(&mut self, node: &NodeName) {
        self.follows.remove(&node.folded());
    }

    /// Returns the records for a snapshot. Tables that were never used yield none, because earlier
    /// versions of Tribune cannot decode these records.
    pub(crate) fn records(&self) -> impl Iterator<Item = PushRecord> {
        use PushRecord as Record;
        let floor = (self.floor.0 > 0).then_some(Record::Floor(self.floor));
        let follows = self
            .follows
            .iter()
            .map(|(node, prefixes)| Record::Follows(node.clone(), prefixes.clone()));
        let staged = self.staged.iter().flat_map(|(id, staged)| {
            let edits = staged
                .edits
                .iter()
                .map(|edit| Record::StagedEdit(*id, edit.clone()));
            [Record::Staged(*id, staged.clone())]
                .into_iter()
                .chain(edits)
        });
        let rollouts = self.rollouts.iter().flat_map(|(id, rollout)| {
            let edits = rollout
                .edits
                .iter()
                .map(|edit| Record::RolloutEdit(*id, edit.clone()));
            let critical = rollout.critical.iter().cloned();
            let critical = critical.map(|(node, check)| Record::Critical(*id, node, check));
            let witnesses = rollout
                .witnesses
                .iter()
                .map(|(node, instances)| Record::Witness(*id, node.clone(), instances.clone()));
            let scope = rollout
                .scope
                .clone()
                .map(|prefix| Record::Scope(*id, prefix));
            let head = [Record::Rollout(rollout.clone())];
            [
                section(head),
                section(edits),
                section(critical),
                section(witnesses),
                section(scope),
            ]
        });
        let first = [section(floor), section(follows), section(staged)];
        first.into_iter().chain(rollouts).flatten()
    }

    pub(crate) fn load(&mut self, record: PushRecord) {
        match record {
            PushRecord::Floor(floor) => self.floor = floor,
            PushRecord::Follows(node, prefixes) => {
                self.follows.insert(node, prefixes);
            }
            PushRecord::Staged(id, staged) => {
                self.staged.insert(id, staged);
            }
            PushRecord::Rollout(rollout) => {
                self.rollouts.insert(rollout.id, rollout);
            }
            PushRecord::StagedEdit(id, edit) => {
                self.staged
                    .update(&id, |staged| Arc::make_mut(&mut staged.edits).push(edit));
            }
            PushRecord::RolloutEdit(id, edit) => {
                self.update_rollout(id, |rollout| Arc::make_mut(&mut rollout.edits).push(edit));
            }
            PushRecord::Critical(id, node, check) => self.update_rollout(id, |rollout| {
                Arc::make_mut(&mut rollout.critical).insert((node, check));
            }),
            PushRecord::Witness(id, node, instances) => self.update_rollout(id, |rollout| {
                Arc::make_mut(&mut rollout.witnesses).insert(node, instances);
            }),
            PushRecord::Scope(id, prefix) => {
                self.update_rollout(id, |rollout| rollout.scope = Some(prefix))
            }
        }
    }

    fn update_rollout(&mut self, id: Index, change: impl FnOnce(&mut Rollout)) {
        self.rollouts
            .update(&id, |rollout| change(Arc::make_mut(rollout)));
    }
}

/// The start of the error that reports a key that another write has changed.
pub(super) const CONFLICT: &str = "another write has changed";

/// The number of instances of each service on a node. Instances are counted instead of listed,
/// because their ids may change when a program restarts.
pub type Instances = SortedMap<ServiceName, u32>;
