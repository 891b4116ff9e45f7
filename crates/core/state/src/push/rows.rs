//! The tables for *pushes*, which write many KV keys at one index.
//!
//! - A push that is too large for one log entry arrives in parts, which wait in `Staged`.
//! - A `Rollout` is a push that reaches the nodes in steps. Each step gives the new values to more
//!   nodes, and the last one writes them to the KV store.
//! - A node *follows* the key prefixes that it syncs to local files or programs.
//!
//! The fields marked `#[serde(skip)]` are not lost in a snapshot: each of their items is stored as
//! a `PushRecord` of its own.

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
use crate::table::{Section, Table, section};

/// The start of the error message for a rollout whose key was changed by an unrelated write. The
/// name of the key follows.
pub(super) const CONFLICT: &str = "another write has changed";

/// The number of instances of each service on a node, by which a rollout notices that an instance
/// has disappeared. Instance ids would not work, because they may change when a program restarts.
pub type Instances = SortedMap<ServiceName, u32>;

/// The write or deletion of one key, as part of a push that changes many keys at one index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Edit {
    /// The row to write. Only its key, value and flags are used.
    pub row: Arc<KvRow>,
    pub is_delete: bool,
    /// The modify index that the key must have, or 0 if the key must be absent.
    pub expected: Option<Index>,
}

impl Edit {
    /// Returns the key's row after this edit, or `None` if the edit deletes the key.
    pub(super) fn after(&self) -> Option<&Arc<KvRow>> {
        if self.is_delete {
            None
        } else {
            Some(&self.row)
        }
    }

    /// True if `row`, the key's present row, has the expected index, or if no index is expected.
    pub(super) fn fits(&self, row: Option<&Arc<KvRow>>) -> bool {
        let present_index = row.map_or(Index::ABSENT, |row| row.modify_index);
        self.expected
            .is_none_or(|expected| expected == present_index)
    }
}

/// The steps and the timing of a rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct RolloutPlan {
    /// For each step, the lower-case names of the nodes that start to receive the new values. After
    /// these steps, a final step writes the values to the KV store, where all nodes see them.
    pub steps: Vec<BTreeSet<NodeName>>,
    /// How long the leader waits, after the nodes of a rollout's step have confirmed the new
    /// values, before it examines their health checks.
    pub hold_ms: u64,
    /// How long the nodes of a rollout's step have to confirm that they use the new values.
    pub timeout_ms: u64,
}

/// A change to KV keys that is tried out on a few nodes before it is written to the KV store.
///
/// Nodes that sync keys to local files or programs also ask the servers for the rollouts that have
/// selected them, and use those values in place of the stored ones. Each step of the rollout
/// selects more nodes, and the final step writes the values to the KV store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The index of the log entry that started this rollout. It also serves as the rollout's unique
    /// id.
    pub id: Index,
    pub prefix: Key,
    pub plan: Arc<RolloutPlan>,
    /// The wall-clock time at which the rollout began.
    pub wall_ms: u64,
    /// Who started the rollout, and why.
    pub by: Authorship,
    /// The number of KV keys that the rollout writes or deletes.
    pub keys: u64,
    /// The index at which each step of this rollout began. Each step in `plan.steps` lets more
    /// nodes try the new values. One extra step then writes the values to the KV store, so this
    /// list can be one longer than `plan.steps`.
    pub begun: Vec<Index>,
    /// When and how the rollout ended, or `None` while it is running.
    pub end: Option<End>,
    /// The health checks that were already critical when this rollout began. Unlike checks that
    /// turn critical later, they do not make the rollout fail.
    #[serde(skip)]
    pub critical: Arc<SortedSet<(NodeName, CheckId)>>,
    /// Key writes and deletions, sorted by key. Their meaning depends on the rollout's progress:
    ///
    /// - At first, they are the change that is being tried out.
    /// - After the write to the KV store, they are the edits that would undo it.
    /// - After the rollout has ended, they have no values, and only show which keys it affected.
    #[serde(skip)]
    pub edits: Arc<Vec<Edit>>,
    /// The nodes that have received this rollout's new KV values, by lower-case name, each with the
    /// services that it ran at that time. If one of those services disappears, the values may have
    /// broken it, so the rollout stops.
    ///
    /// At first, the map has only the nodes that were chosen to try the values early. When the
    /// rollout's final step writes the values to the KV store, all other live nodes that sync a
    /// changed key are added. The end of the rollout empties the map.
    #[serde(skip)]
    pub witnesses: Arc<SortedMap<NodeName, Instances>>,
    /// The prefix that a caller must be allowed to read in order to see a node's error message,
    /// which may quote any value that the node syncs. It is `None` for a rollout that began before
    /// the log format `LEVEL_SAFETY`.
    ///
    /// If the rollout changes `app/db/` and some node syncs all of `app/`, this is `app/`. If no
    /// node syncs a wider prefix, this is `self.prefix`.
    #[serde(skip)]
    pub scope: Option<Key>,
}

/// Records when and how a rollout has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct End {
    pub index: Index,
    /// Why the rollout was stopped early, or an empty string if it completed.
    pub error: String,
    /// True if the rollout was stopped, and the keys have their old values.
    pub is_undone: bool,
}

impl Rollout {
    /// Returns the index at which the rollout's final step wrote the new values to the KV store, or
    /// `None` if it has not done so.
    pub fn written(&self) -> Option<Index> {
        self.begun.get(self.plan.steps.len()).copied()
    }

    /// Returns the nodes of all of the rollout's steps that have begun so far.
    pub fn selected(&self) -> impl Iterator<Item = &NodeName> {
        self.plan.steps.iter().take(self.begun.len()).flatten()
    }

    /// Returns the index at which `node` was selected to receive the new KV values ahead of other
    /// nodes, or `None` if it has not been. The name must be in lower case.
    pub(super) fn selected_at(&self, node: &NodeName) -> Option<Index> {
        let mut steps = self.plan.steps.iter().zip(&self.begun);
        steps
            .find(|(nodes, _)| nodes.contains(node))
            .map(|(_, index)| *index)
    }

    /// Returns the edits whose keys begin with `prefix`, sorted by key.
    pub(super) fn edits_under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Edit> {
        let first = self.edits.partition_point(|edit| edit.row.key() < prefix);
        self.edits
            .iter()
            .skip(first)
            .take_while(|edit| edit.row.key().starts_with(prefix))
    }

    /// Returns true if `self.edits` writes or deletes a key that begins with `prefix`.
    pub fn concerns(&self, prefix: &[u8]) -> bool {
        self.edits_under(prefix).next().is_some()
    }

    /// Returns true if the rollout edits a key of `target`, which is a single key or a prefix.
    /// Checking the first edit under `target.key` is enough, because an exact match sorts first.
    pub(super) fn changes(&self, target: &KeyOrPrefix) -> bool {
        self.edits_under(&target.key.0)
            .next()
            .is_some_and(|edit| target.has(edit.row.key()))
    }

    /// Returns an error message if an unrelated write has changed one of the rollout's keys. The
    /// rollout must then neither write its new values nor put the old ones back, because either
    /// would overwrite that write.
    pub fn conflict(&self, kv: &KvTables) -> Option<String> {
        conflict(&self.edits, |key| kv.get(key))
    }

    /// Returns the nodes that must report having applied the new values before the rollout
    /// continues.
    ///
    /// A rollout first sends its values directly to the nodes that its plan lists for each step,
    /// and only those must report. Its final step writes the values to the KV store. From then on,
    /// the other nodes that sync a changed key must report too, unless they have been down since
    /// before the rollout.
    pub fn followers(&self, catalog: &CatalogTables, pushes: &PushTables) -> Vec<Follower> {
        // A node that was sent the new values must confirm that it has applied them. If it has
        // stopped syncing the keys, expect a report for the rollout's prefix anyway. Otherwise, the
        // rollout would continue as if the values had worked on that node.
        let must_report =
            |node: &NodeName| self.follower(catalog, pushes, node, Some(&self.prefix));
        if self.written().is_none() {
            return self.selected().map(must_report).collect();
        }
        let mut followers = self.followers_besides_witnesses(catalog, pushes);
        followers.extend(self.witnesses.keys().map(must_report));
        followers
    }

    /// Returns the nodes that sync one of the rollout's keys, but are not yet recorded in
    /// `self.witnesses` as having been sent the new values. Once the values are in the KV store,
    /// these nodes must confirm them too. Leaves out nodes that have been down since before the
    /// rollout.
    fn followers_besides_witnesses(
        &self,
        catalog: &CatalogTables,
        pushes: &PushTables,
    ) -> Vec<Follower> {
        let mut followers = Vec::new();
        for node in pushes.follows.keys() {
            let is_registered = catalog.node(node).is_some();
            // A node that has left the catalog will not confirm the new values to the leader, so do
            // not wait for it.
            if !is_registered || self.witnesses.contains_key(node) {
                continue;
            }
            let no_fallback = None;
            let follower = self.follower(catalog, pushes, node, no_fallback);
            if !follower.prefixes.is_empty() && !self.was_already_down(&follower) {
                followers.push(follower);
            }
        }
        followers
    }

    /// Describes `node`, with the key prefixes that it syncs and that contain one of the rollout's
    /// keys.
    ///
    /// A node that was sent the new values may have stopped syncing since. It then has no such
    /// prefix, and would count as up to date. To prevent that, the caller can pass a prefix as
    /// `fallback`, for which the node is then expected to report.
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

    /// Returns true if the node is down, and was already down before the rollout began.
    fn was_already_down(&self, follower: &Follower) -> bool {
        follower.is_down
            && self
                .critical
                .contains(&(follower.node.clone(), SERF_HEALTH.into()))
    }

    /// Returns an error message if a node in `followers` has a check that has turned critical since
    /// the rollout began.
    pub fn new_critical(&self, catalog: &CatalogTables, followers: &[Follower]) -> Option<String> {
        let nodes: SortedSet<_> = followers.iter().map(|follower| &follower.node).collect();
        let (node, check) = critical_checks(catalog).find(|(node, check)| {
            nodes.contains(node) && !self.critical.contains(&((*node).clone(), (*check).clone()))
        })?;
        Some(format!("{node}: the check {check:?} is critical"))
    }
}

/// Returns the critical checks, each with the lower-case name of its node. Maintenance checks are
/// left out, because they do not indicate a fault.
pub(super) fn critical_checks(
    catalog: &CatalogTables,
) -> impl Iterator<Item = (&NodeName, &CheckId)> {
    let critical = catalog.failing_checks().filter(|(_, check)| {
        check.status == CheckStatus::Critical && !is_maintenance(check.id.as_str())
    });
    critical.map(|(node, check)| (node, &check.id))
}

/// Checks that the key of each write or deletion in `edits` has the modify index given in
/// `Edit::expected`. Returns an error message for the first key that does not.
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

/// The parts received so far of a push (an atomic write of many KV keys) that is too large for one
/// Raft log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Staged {
    pub prefix: Key,
    /// When the latest part of the push was applied. If the next part takes too long, the push is
    /// discarded. Despite its name, this is a time of
    /// [`crate::cluster_settings::System::running_ms`], and must be compared only with that clock.
    pub wall_ms: u64,
    /// The encoded size of `edits`, the key writes and deletions that have been buffered so far.
    pub bytes: u64,
    #[serde(skip)]
    pub edits: Arc<Vec<Edit>>,
}

#[derive(Clone, Debug, Default)]
pub struct PushTables {
    /// A push (an atomic write of many KV keys) arrives in several parts if it is too large for one
    /// log entry. This table holds the pushes whose last part has not arrived yet, by their random
    /// ids.
    pub(super) staged: Table<u64, Staged>,
    /// The running rollouts and the most recently ended ones, by the index at which they began.
    pub(super) rollouts: Table<Index, Arc<Rollout>>,
    /// The lowest index that a query for rollouts reports. When an old rollout is removed, this
    /// becomes the index at which it ended, so that a blocking query's index does not go backwards.
    pub(super) floor: Index,
    /// The key prefixes that each node syncs to local files or programs. Node names are in lower
    /// case.
    pub(super) follows: Table<NodeName, Arc<BTreeSet<Key>>>,
}

/// One snapshot record of the `PushTables`. New variants go at the end, because the order is part
/// of the encoding.
///
/// A `Staged` and a `Rollout` can be large, so each is split into several records. The additional
/// records begin with the id of the push or rollout that they belong to.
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
    /// Returns the rollouts that have not ended.
    pub fn running(&self) -> impl Iterator<Item = &Arc<Rollout>> {
        self.rollouts
            .values()
            .filter(|rollout| rollout.end.is_none())
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = &Arc<Rollout>> {
        self.rollouts.descending().map(|(_, rollout)| rollout)
    }

    /// Returns the key prefixes that a node syncs to local files or programs. The name must be in
    /// lower case.
    pub fn follows(&self, node: &NodeName) -> impl Iterator<Item = &Key> {
        self.follows
            .get(node)
            .into_iter()
            .flat_map(|prefixes| prefixes.iter())
    }

    pub(crate) fn forget_node(&mut self, node: &NodeName) {
        self.follows.remove(&node.folded());
    }

    /// Returns the snapshot records of these tables. There must be none if the cluster has never
    /// used them, because older versions of Tribune cannot decode a `PushRecord`.
    pub(crate) fn records(&self) -> impl Iterator<Item = PushRecord> {
        let has_evicted = self.floor.0 > 0;
        let floor = has_evicted.then_some(PushRecord::Floor(self.floor));
        let follows = self
            .follows
            .iter()
            .map(|(node, prefixes)| PushRecord::Follows(node.clone(), prefixes.clone()));
        let staged = self
            .staged
            .iter()
            .flat_map(|(id, staged)| staged_records(*id, staged));
        let rollouts = self
            .rollouts
            .iter()
            .flat_map(|(id, rollout)| rollout_records(*id, rollout));
        let before_rollouts = [section(floor), section(follows), section(staged)];
        before_rollouts.into_iter().chain(rollouts).flatten()
    }

    /// Adds one record of a snapshot. Records must come in the order in which `records` yields
    /// them.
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

/// Returns the snapshot records of an incomplete push: the push itself, and then its edits.
fn staged_records(id: u64, staged: &Staged) -> impl Iterator<Item = PushRecord> {
    let head = [PushRecord::Staged(id, staged.clone())];
    let edits = staged
        .edits
        .iter()
        .map(move |edit| PushRecord::StagedEdit(id, edit.clone()));
    head.into_iter().chain(edits)
}

/// Returns the snapshot records of a rollout. The first is the `Rollout` itself, without its
/// `edits`, `critical`, `witnesses` and `scope`. Each item of those fields gets a record of its
/// own, so that no record grows too large.
fn rollout_records(id: Index, rollout: &Arc<Rollout>) -> [Section<'_, PushRecord>; 5] {
    let edits = rollout
        .edits
        .iter()
        .map(move |edit| PushRecord::RolloutEdit(id, edit.clone()));
    let critical = rollout
        .critical
        .iter()
        .cloned()
        .map(move |(node, check)| PushRecord::Critical(id, node, check));
    let witnesses = rollout
        .witnesses
        .iter()
        .map(move |(node, instances)| PushRecord::Witness(id, node.clone(), instances.clone()));
    let scope = rollout
        .scope
        .clone()
        .map(|prefix| PushRecord::Scope(id, prefix));
    let head = [PushRecord::Rollout(rollout.clone())];
    [
        section(head),
        section(edits),
        section(critical),
        section(witnesses),
        section(scope),
    ]
}
