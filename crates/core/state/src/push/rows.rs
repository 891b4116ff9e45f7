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

/// The new state of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Edit {
    /// Only its key, value and flags count.
    pub row: Arc<KvRow>,
    pub is_delete: bool,
    /// The modify index that the key must have; 0 if it must be absent.
    pub expected: Option<Index>,
}

impl Edit {
    pub(super) fn after(&self) -> Option<&Arc<KvRow>> {
        (!self.is_delete).then_some(&self.row)
    }

    /// False if the key has an index other than expected.
    pub(super) fn fits(&self, row: Option<&Arc<KvRow>>) -> bool {
        self.expected
            .is_none_or(|index| index == row.map_or(Index(0), |row| row.modify_index))
    }
}

/// How a push goes in steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct RolloutPlan {
    /// The nodes that each step adds, in lower case. One more step writes the keys.
    pub steps: Vec<BTreeSet<NodeName>>,
    /// The time from the last report of a step to the look at the health checks.
    pub hold_ms: u64,
    /// The longest wait for the reports of a step.
    pub timeout_ms: u64,
}

/// A staged rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The index at which it began.
    pub id: Index,
    pub prefix: Key,
    pub plan: Arc<RolloutPlan>,
    pub wall_ms: u64,
    pub by: Authorship,
    pub keys: u64,
    /// The index at which each step so far began.
    pub begun: Vec<Index>,
    pub end: Option<End>,
    /// The checks that were critical before it began.
    #[serde(skip)]
    pub critical: Arc<SortedSet<(NodeName, CheckId)>>,
    /// By key. Once the keys are written, these undo that. After the end they have no values.
    #[serde(skip)]
    pub edits: Arc<Vec<Edit>>,
    /// By their names in lower case. Empty after the end.
    #[serde(skip)]
    pub witnesses: Arc<SortedMap<NodeName, Instances>>,
    /// The shortest prefix by which a node applies its keys; none if that is unknown.
    #[serde(skip)]
    pub scope: Option<Key>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct End {
    pub index: Index,
    /// Empty if all steps have passed.
    pub error: String,
    pub is_undone: bool,
}

impl Rollout {
    /// The index at which its last step has written the keys.
    pub fn written(&self) -> Option<Index> {
        self.begun.get(self.plan.steps.len()).copied()
    }

    /// The nodes of its steps so far.
    pub fn selected(&self) -> impl Iterator<Item = &NodeName> {
        self.plan.steps.iter().take(self.begun.len()).flatten()
    }

    /// The index of the step that has added a node, which is in lower case.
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

    /// True if it changes a key with this prefix.
    pub fn concerns(&self, prefix: &[u8]) -> bool {
        self.edits_under(prefix).next().is_some()
    }

    /// True if it changes a key of a target.
    pub(super) fn changes(&self, target: &KeyOrPrefix) -> bool {
        self.edits_under(&target.key.0)
            .next()
            .is_some_and(|edit| target.has(edit.row.key()))
    }

    /// Names one of its keys that somebody else has changed.
    pub fn conflict(&self, kv: &KvTables) -> Option<String> {
        conflict(&self.edits, |key| kv.get(key))
    }

    /// The nodes whose reports its step waits for. In the last step these are all that apply its
    /// keys, unless they were down before it began.
    pub fn followers(&self, catalog: &CatalogTables, pushes: &PushTables) -> Vec<Follower> {
        let index = self.written().unwrap_or(self.id);
        let follower = |node: &NodeName, fallback: Option<&Key>| {
            let own = pushes
                .follows(node)
                .filter(|prefix| self.concerns(&prefix.0));
            let mut own = own.peekable();
            let fallback = fallback.filter(|_| own.peek().is_none());
            let prefixes = own
                .chain(fallback)
                .map(|prefix| (prefix.clone(), index))
                .collect();
            Follower::new((catalog, pushes), node, prefixes)
        };
        if self.written().is_none() {
            return self
                .selected()
                .map(|node| follower(node, Some(&self.prefix)))
                .collect();
        }
        let others = pushes
            .follows
            .keys()
            .filter(|node| catalog.node(node).is_some() && !self.witnesses.contains_key(*node));
        let was_down = |it: &Follower| {
            it.is_down
                && self
                    .critical
                    .contains(&(it.node.clone(), SERF_HEALTH.into()))
        };
        others
            .map(|node| follower(node, None))
            .filter(|it| !it.prefixes.is_empty() && !was_down(it))
            .chain(
                self.witnesses
                    .keys()
                    .map(|node| follower(node, Some(&self.prefix))),
            )
            .collect()
    }

    /// Names a check of these nodes that has turned critical since it began.
    pub fn new_critical(&self, catalog: &CatalogTables, followers: &[Follower]) -> Option<String> {
        let nodes: SortedSet<_> = followers.iter().map(|follower| &follower.node).collect();
        let (node, check) = critical_checks(catalog).find(|(node, check)| {
            nodes.contains(node) && !self.critical.contains(&((*node).clone(), (*check).clone()))
        })?;
        Some(format!("{node}: the check {check:?} is critical"))
    }
}

/// With their nodes in lower case. Maintenance says nothing about a push.
pub(super) fn critical_checks(
    catalog: &CatalogTables,
) -> impl Iterator<Item = (&NodeName, &CheckId)> {
    let critical = catalog.failing_checks().filter(|(_, check)| {
        check.status == CheckStatus::Critical && !is_maintenance(check.id.as_str())
    });
    critical.map(|(node, check)| (node, &check.id))
}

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
    /// The time of the last part, as [`crate::system::System::running_ms`].
    pub wall_ms: u64,
    pub bytes: u64,
    #[serde(skip)]
    pub edits: Arc<Vec<Edit>>,
}

#[derive(Clone, Debug, Default)]
pub struct PushTables {
    /// By their random ids.
    pub(super) staged: Table<u64, Staged>,
    /// Those that run, and the last that have ended.
    pub(super) rollouts: Table<Index, Arc<Rollout>>,
    /// The end of the last rollout that was dropped.
    pub(super) floor: Index,
    /// The prefixes that each node applies. Names are in lower case.
    pub(super) follows: Table<NodeName, Arc<BTreeSet<Key>>>,
}

/// A part of the tables in a snapshot. Variants are appended, never reordered.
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

    /// The prefixes of a node, which is in lower case.
    pub fn follows(&self, node: &NodeName) -> impl Iterator<Item = &Key> {
        self.follows
            .get(node)
            .into_iter()
            .flat_map(|prefixes| prefixes.iter())
    }

    pub(crate) fn forget_node(&mut self, node: &NodeName) {
        self.follows.remove(&node.folded());
    }

    /// None until there was a push: earlier versions do not know these records.
    pub(crate) fn records(&self) -> impl Iterator<Item = PushRecord> {
        use PushRecord as Record;
        let floor = (self.floor.0 > 0).then_some(Record::Floor(self.floor));
        let follows = self
            .follows
            .iter()
            .map(|(node, all)| Record::Follows(node.clone(), all.clone()));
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
                .map(|(node, all)| Record::Witness(*id, node.clone(), all.clone()));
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
            PushRecord::Follows(node, prefixes) => drop(self.follows.insert(node, prefixes)),
            PushRecord::Staged(id, staged) => drop(self.staged.insert(id, staged)),
            PushRecord::Rollout(rollout) => drop(self.rollouts.insert(rollout.id, rollout)),
            PushRecord::StagedEdit(id, edit) => {
                self.staged
                    .update(&id, |staged| Arc::make_mut(&mut staged.edits).push(edit));
            }
            PushRecord::RolloutEdit(id, edit) => {
                self.change(id, |it| Arc::make_mut(&mut it.edits).push(edit))
            }
            PushRecord::Critical(id, node, check) => self.change(id, |it| {
                _ = Arc::make_mut(&mut it.critical).insert((node, check))
            }),
            PushRecord::Witness(id, node, all) => self.change(id, |it| {
                _ = Arc::make_mut(&mut it.witnesses).insert(node, all)
            }),
            PushRecord::Scope(id, prefix) => self.change(id, |it| it.scope = Some(prefix)),
        }
    }

    fn change(&mut self, id: Index, change: impl FnOnce(&mut Rollout)) {
        self.rollouts
            .update(&id, |rollout| change(Arc::make_mut(rollout)));
    }
}

pub(super) const CONFLICT: &str = "another write has changed";

/// The number of instances of each service. Their ids may change when a program restarts.
pub type Instances = SortedMap<ServiceName, u32>;
