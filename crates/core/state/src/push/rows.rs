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

/// The write or deletion of one key, as part of a bulk write that changes many keys at one index.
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
        let present_index = row.map_or(Index(0), |row| row.modify_index);
        self.expected
            .is_none_or(|expected| expected == present_index)
    }
}

/// The steps and the timing of a staged rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct RolloutPlan {
    /// For each step, the lower-case names of the nodes that start to receive the new values. After
    /// these steps, a final step writes the values to the KV store, where all nodes see them.
    pub steps: Vec<BTreeSet<NodeName>>,
    /// A rollout gives new KV values to one group of nodes at a time. Once a group has confirmed
    /// the values, the leader waits this long before it examines the group's health checks.
    pub hold_ms: u64,
    /// A rollout gives new KV values to one group of nodes at a time. This is how long each group
    /// has to confirm that it uses them.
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
    /// The number of KV keys that this change writes or deletes.
    pub keys: u64,
    /// The index at which each step of this rollout began, for the steps that have begun so far. A
    /// rollout tries out a KV change on the nodes that sync the keys to local files or programs,
    /// and adds more nodes in each step.
    ///
    /// After the steps in `plan.steps`, one more step writes the values to the KV store. So this
    /// list can be one longer than `plan.steps`.
    pub begun: Vec<Index>,
    /// When and how the delivery of this KV change to the nodes ended, or `None` while it is still
    /// in progress.
    pub end: Option<End>,
    /// The health checks that were already critical when this rollout began. Unlike checks that
    /// turn critical later, they do not make the rollout fail.
    #[serde(skip)]
    pub critical: Arc<SortedSet<(NodeName, CheckId)>>,
    /// Key writes and deletions, sorted by key. A rollout tries out a KV change on selected nodes
    /// and then stores it, and the meaning of this list depends on how far it has got:
    ///
    /// - At first, the list holds the change that is being tried out.
    /// - After the change is written to the KV store, the list holds the edits that would undo it.
    /// - After the rollout has ended, the values are removed. The key names still show which keys
    ///   it affected.
    #[serde(skip)]
    pub edits: Arc<Vec<Edit>>,
    /// The nodes that were told to sync the new KV values to their local files or programs, by
    /// lower-case node name. Each maps to the services that the node was running at that time. If
    /// one of those services disappears, the new values may have broken it, so the KV change is
    /// stopped.
    ///
    /// At first, the map has only the nodes that were selected to try out the values. When the
    /// values are written to the KV store, all other live nodes that sync a changed key are added.
    /// The map is emptied when the change has completed or was stopped.
    #[serde(skip)]
    pub witnesses: Arc<SortedMap<NodeName, Instances>>,
    /// If a node fails to load the new KV values of this rollout, the node's error message is
    /// stored. The message may quote any value under the prefix that the node syncs. A caller must
    /// therefore be allowed to read the prefix in this field in order to see the message.
    ///
    /// For example, if the rollout changes `app/db/` and some node syncs all of `app/`, this is
    /// `app/`. If no node syncs a wider prefix, this is `self.prefix`. It is `None` for a rollout
    /// that began before the log format `LEVEL_SAFETY`.
    #[serde(skip)]
    pub scope: Option<Key>,
}

/// Records when and how a rollout has ended. A rollout is a change to KV keys that is delivered to
/// the nodes in steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct End {
    pub index: Index,
    /// Why the delivery of the KV change to the nodes was stopped early, or an empty string if it
    /// completed successfully.
    pub error: String,
    /// True if the rollout was stopped, and the keys have their old values.
    pub is_undone: bool,
}

impl Rollout {
    /// Returns the index at which this rollout wrote its new values to the KV store, or `None` if
    /// it has not done so. Before that write, only selected nodes get the values, through a
    /// separate query. The write happens once those nodes have loaded the values without a failure.
    pub fn written(&self) -> Option<Index> {
        self.begun.get(self.plan.steps.len()).copied()
    }

    /// A rollout tries out a KV change on selected nodes before writing it to the KV store, and
    /// adds more nodes in each step. Returns the nodes of all steps that have begun so far.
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

    /// Returns true if `self.edits` writes or deletes a key of `target`, which is either a single
    /// key or a prefix.
    ///
    /// Only the first edit whose key starts with `target.key` needs to be checked. The edits are
    /// sorted by key, so an edit of exactly that key would come before the edits of all longer
    /// keys.
    pub(super) fn changes(&self, target: &KeyOrPrefix) -> bool {
        self.edits_under(&target.key.0)
            .next()
            .is_some_and(|edit| target.has(edit.row.key()))
    }

    /// Returns an error message if an unrelated write has changed one of the keys that this rollout
    /// changes. The rollout must then neither write its new values nor put the old ones back,
    /// because either would overwrite that write.
    ///
    /// Each item of `self.edits` holds the modify index that its key is expected to have, so
    /// comparing those indexes with `kv` is enough.
    pub fn conflict(&self, kv: &KvTables) -> Option<String> {
        conflict(&self.edits, |key| kv.get(key))
    }

    /// Returns the nodes that must report having applied the new KV values before this rollout can
    /// continue.
    ///
    /// A rollout gives the new values to more nodes in each step, and writes them to the KV store
    /// in its final step. Before the final step, the result has only the nodes that were given the
    /// values so far. In the final step, it also has the other nodes that sync a changed key to a
    /// local file or program. Those that have been down since before the rollout are left out,
    /// because the new values cannot be the cause.
    pub fn followers(&self, catalog: &CatalogTables, pushes: &PushTables) -> Vec<Follower> {
        let mut followers = Vec::new();
        let is_written = self.written().is_some();
        if !is_written {
            for node in self.selected() {
                followers.push(self.follower(catalog, pushes, node, Some(&self.prefix)));
            }
            return followers;
        }

        for node in pushes.follows.keys() {
            let is_registered = catalog.node(node).is_some();
            // This loop and the next collect the nodes that must report having loaded a KV change.
            // The next loop adds every node that is recorded as having been sent the change
            // (`self.witnesses`), so skip those here to avoid duplicates. Also skip any other node
            // that has left the catalog, because it will not report.
            if !is_registered || self.witnesses.contains_key(node) {
                continue;
            }
            let no_fallback = None;
            let follower = self.follower(catalog, pushes, node, no_fallback);
            if !follower.prefixes.is_empty() && !self.was_already_down(&follower) {
                followers.push(follower);
            }
        }
        for node in self.witnesses.keys() {
            followers.push(self.follower(catalog, pushes, node, Some(&self.prefix)));
        }
        followers
    }

    /// A rollout of new KV values continues only when the affected nodes have reported that they
    /// use the values. Returns the key prefixes for which `node` must report that. These are the
    /// prefixes that the node copies to local files or programs, and that contain a changed key.
    ///
    /// A node that was sent the new values may have stopped copying keys since. With an empty list,
    /// it would wrongly count as up to date. For such a node, callers pass the rollout's own prefix
    /// as `fallback`. That prefix is listed instead, so that the node's missing report is noticed.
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

    /// Returns true if the node is down, and was already down before this KV change began to be
    /// rolled out.
    fn was_already_down(&self, follower: &Follower) -> bool {
        follower.is_down
            && self
                .critical
                .contains(&(follower.node.clone(), SERF_HEALTH.into()))
    }

    /// Returns an error message if a node in `followers` has a critical check that was not yet
    /// critical when this KV change began to be rolled out.
    pub fn new_critical(&self, catalog: &CatalogTables, followers: &[Follower]) -> Option<String> {
        let nodes: SortedSet<_> = followers.iter().map(|follower| &follower.node).collect();
        let (node, check) = critical_checks(catalog).find(|(node, check)| {
            nodes.contains(node) && !self.critical.contains(&((*node).clone(), (*check).clone()))
        })?;
        Some(format!("{node}: the check {check:?} is critical"))
    }
}

/// Returns the critical checks, each with the lower-case name of its node. A staged rollout of new
/// KV values uses them to detect that the values have broken a node. Maintenance checks are left
/// out, because they do not indicate a fault.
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

/// The buffered parts of a bulk write of keys that is too large for one Raft log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Staged {
    pub prefix: Key,
    /// The time at which the latest part of this bulk write was applied from the Raft log. If the
    /// next part takes too long to arrive, the write is discarded. Despite the field's name, the
    /// time comes from [`crate::cluster_settings::System::running_ms`], and must be compared only
    /// with that clock.
    pub wall_ms: u64,
    /// The encoded size of `edits`, the key writes and deletions that have been buffered so far.
    pub bytes: u64,
    #[serde(skip)]
    pub edits: Arc<Vec<Edit>>,
}

#[derive(Clone, Debug, Default)]
pub struct PushTables {
    /// The bulk writes that span several log entries and are still waiting for their last one, by
    /// their random ids.
    pub(super) staged: Table<u64, Staged>,
    /// The KV changes that are being tried out on nodes in steps, and the most recent of those that
    /// have ended. The key is the index at which a change began.
    pub(super) rollouts: Table<Index, Arc<Rollout>>,
    /// The lowest index that a query for rollouts reports. Only a few finished rollouts are kept in
    /// `rollouts`. When one is removed, this field is set to the log index at which that rollout
    /// finished, so that the index of a blocking query does not go backwards.
    pub(super) floor: Index,
    /// The key prefixes that each node syncs to local files or programs. Node names are in lower
    /// case.
    pub(super) follows: Table<NodeName, Arc<BTreeSet<Key>>>,
}

/// One snapshot record of the tables that track bulk KV writes and their rollout to the nodes. New
/// variants go at the end, because the order is part of the encoding.
///
/// A `Staged` (a bulk KV write that has only partly arrived) and a `Rollout` can be large, so each
/// is split into several records. The additional records begin with the id of the write or rollout
/// that they belong to.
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

    /// Returns the snapshot records for the incomplete bulk writes, the rollouts, and the prefixes
    /// that nodes sync.
    ///
    /// If the cluster has never used these features, the result must be empty. Older versions of
    /// Tribune cannot decode a `PushRecord`, and must still be able to read the snapshot of such a
    /// cluster.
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

/// Returns the snapshot records of an incomplete bulk write: the write itself, and then its edits.
fn staged_records(id: u64, staged: &Staged) -> impl Iterator<Item = PushRecord> {
    let head = [PushRecord::Staged(id, staged.clone())];
    let edits = staged
        .edits
        .iter()
        .map(move |edit| PushRecord::StagedEdit(id, edit.clone()));
    head.into_iter().chain(edits)
}

/// Returns the snapshot records of a rollout. The first record holds the `Rollout` itself, whose
/// encoding omits the fields `edits`, `critical`, `witnesses` and `scope`. Each item of those
/// fields follows as a separate record, which keeps every record small.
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

/// A staged rollout fails if an unrelated write changes one of its keys while it is running. Its
/// error message then consists of this text, followed by the name of the key.
pub(super) const CONFLICT: &str = "another write has changed";

/// The number of instances of each service on a node. A staged rollout compares these numbers over
/// time, to notice when an instance disappears after the node got new KV values. Instance ids would
/// not work for that, because they may change when a program restarts.
pub type Instances = SortedMap<ServiceName, u32>;
