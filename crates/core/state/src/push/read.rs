//! Queries of rollouts, and of the nodes that follow keys.

use std::sync::Arc;

use serde::Serialize;
use tribune_api::push::{KeysOrigin, KeysVersion};
use tribune_positional::DeserializePositional;
use tribune_sorted::{SortedMap, SortedSet};

use super::progress::Follower;
use super::rows::{Edit, Rollout, critical_checks};
use super::{errors, locks};
use crate::acl::{Resource, RowFilter};
use crate::history::{KeyOrPrefix, last_changes, newest_change};
use crate::ids::{Index, Key, NodeName};
use crate::kv::KvRow;
use crate::store::Tables;

/// A query about pushes to one prefix of keys. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum PushQuery {
    /// Returns the rollouts that overlap the prefix, newest first.
    Rollouts(Key),
    /// Returns how rollouts affect the keys of the prefix on one node.
    Steps(Key, NodeName),
    /// Returns the nodes that apply some keys of the prefix.
    Followers(Key),
    /// Counts the keys that the log entry with this index wrote or deleted, and that no later write
    /// or running rollout has changed since.
    Intact(Key, Index),
    /// Returns the cluster that the keys of the prefix come from.
    Origin(Key),
    /// Returns the held keys of the prefix, which a push, an undo or a partial restore skips.
    Held(Key),
}

#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum PushBody {
    Rollouts(Vec<Arc<Rollout>>),
    Steps(NodeSteps),
    Followers(Vec<Follower>),
    Intact(u64),
    Origin(OriginProof),
    Held(Vec<Arc<KvRow>>),
}

/// Says which cluster the keys of a prefix come from. A node reads the keys in a separate query,
/// possibly from an earlier cluster, so the proof includes a key to compare them with.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct OriginProof {
    origin: KeysOrigin,
    /// The first key of the prefix, with the index of its creation.
    first: Option<(Key, Index)>,
}

impl OriginProof {
    fn new(tables: &Tables, prefix: &Key) -> OriginProof {
        let id = tables.system.cluster_id;
        let origin = KeysOrigin {
            cluster: if id.is_nil() {
                String::new()
            } else {
                id.to_string()
            },
            start_index: tables.index_min().0,
        };
        OriginProof {
            origin,
            first: tables.kv.under(prefix).next().map(creation),
        }
    }

    /// Returns the origin of `rows`, or an unknown origin if they were read from another state.
    pub fn of(&self, rows: &[Arc<KvRow>]) -> KeysOrigin {
        if rows.first().map(creation) == self.first {
            self.origin.clone()
        } else {
            KeysOrigin::default()
        }
    }
}

fn creation(row: &Arc<KvRow>) -> (Key, Index) {
    (row.key_owned(), row.create_index)
}

/// Describes how rollouts affect the keys of a prefix on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct NodeSteps {
    /// The id and the edits of each rollout that has selected the node, but not yet written its
    /// keys.
    pending: Vec<(Index, Vec<Edit>)>,
    /// The last index at which a rollout has written its keys. Keys that were read at a lower index
    /// would take the node back to values from before that rollout.
    pub keys_index_min: Index,
}

impl NodeSteps {
    /// Applies the pending rollouts to `rows`, and returns the keys that the node should use.
    /// `rows` and `index` come from another read, which may be older or newer than this one.
    /// Returns `None` if the rows are too old.
    pub fn apply(
        &self,
        index: Index,
        rows: &[Arc<KvRow>],
    ) -> Option<(KeysVersion, Vec<Arc<KvRow>>)> {
        if index < self.keys_index_min {
            return None;
        }
        let mut keys: SortedMap<&[u8], _> = rows.iter().map(|row| (row.key(), row)).collect();
        let mut pushes = Vec::new();
        for (id, edits) in &self.pending {
            // If an edit does not fit, the rollout has ended or will fail, or the rows predate it.
            let fits = edits
                .iter()
                .all(|edit| edit.fits(keys.get(edit.row.key()).copied()));
            if !fits {
                continue;
            }
            pushes.push(id.0);
            for edit in edits {
                match edit.after() {
                    Some(row) => keys.insert(row.key(), row),
                    None => keys.remove(edit.row.key()),
                };
            }
        }
        Some((
            KeysVersion {
                index: index.0,
                pushes,
            },
            keys.into_values().cloned().collect(),
        ))
    }
}

pub(crate) fn answer(
    tables: &Tables,
    query: &PushQuery,
    filter: &RowFilter<'_>,
) -> (Index, PushBody) {
    let floor = tables.pushes.floor;
    match query {
        PushQuery::Rollouts(prefix) => {
            let (index, rollouts) = visible_rollouts(tables, prefix, filter);
            (index, PushBody::Rollouts(rollouts))
        }
        PushQuery::Steps(prefix, node) => {
            let (index, steps) = node_steps(tables, prefix, node, filter);
            (index, PushBody::Steps(steps))
        }
        PushQuery::Intact(prefix, written) => (
            floor,
            PushBody::Intact(intact(tables, prefix, *written, filter)),
        ),
        PushQuery::Origin(prefix) => (floor, PushBody::Origin(OriginProof::new(tables, prefix))),
        PushQuery::Held(prefix) => {
            let rows = locks::held_rows(tables, prefix)
                .filter(|row| filter.shows(Resource::Key, row.key()))
                .cloned()
                .collect();
            (floor.max(tables.kv.index), PushBody::Held(rows))
        }
        PushQuery::Followers(prefix) => (
            floor,
            PushBody::Followers(visible_followers(tables, prefix, filter)),
        ),
    }
}

/// Returns the index of the answer, and the rollouts that overlap `prefix`, newest first.
fn visible_rollouts(
    tables: &Tables,
    prefix: &Key,
    filter: &RowFilter<'_>,
) -> (Index, Vec<Arc<Rollout>>) {
    // This call marks the answer as filtered if the permissions could hide a key of the prefix,
    // whether or not hidden rollouts exist.
    shows_prefix(filter, prefix);

    let mut index = tables.pushes.floor;
    let mut rollouts = Vec::new();
    for rollout in tables.pushes.newest_first() {
        if shared_prefix(&rollout.prefix, prefix).is_none()
            || !shows_prefix(filter, &rollout.prefix)
        {
            continue;
        }
        if let Some(end) = &rollout.end {
            index = index.max(end.index);
        } else if let Some(step_index) = rollout.begun.last() {
            index = index.max(*step_index);
        }
        rollouts.push(Arc::new(errors::filtered(rollout, filter)));
    }
    (index, rollouts)
}

/// Returns the index of the answer, and how rollouts affect the keys of `prefix` on `node`.
fn node_steps(
    tables: &Tables,
    prefix: &Key,
    node: &NodeName,
    filter: &RowFilter<'_>,
) -> (Index, NodeSteps) {
    let node = node.folded();
    let mut index = tables.pushes.floor;
    let mut steps = NodeSteps::default();
    for rollout in tables.pushes.rollouts.values() {
        if !rollout.concerns(&prefix.0) {
            continue;
        }
        let Some(selected_at) = rollout.selected_at(&node) else {
            continue;
        };

        if let Some(written_at) = rollout.written() {
            index = index.max(written_at);
            steps.keys_index_min = steps.keys_index_min.max(written_at);
        } else if let Some(end) = &rollout.end {
            index = index.max(end.index);
        } else {
            index = index.max(selected_at);
            let edits = rollout
                .edits_under(&prefix.0)
                .filter(|edit| filter.shows(Resource::Key, edit.row.key()))
                .cloned()
                .collect();
            steps.pending.push((rollout.id, edits));
        }
    }
    (index, steps)
}

/// Returns the followers of `prefix` that the caller may read. If any are hidden, the list ends
/// with one follower without a name.
fn visible_followers(tables: &Tables, prefix: &Key, filter: &RowFilter<'_>) -> Vec<Follower> {
    let mut found = followers(tables, prefix);
    let count = found.len();
    found.retain(|Follower { node, prefixes, .. }| {
        filter.shows(Resource::Node, node)
            && prefixes.keys().all(|prefix| shows_prefix(filter, prefix))
    });
    if found.len() < count {
        found.push(Follower::default());
    }
    found
}

fn shows_prefix(filter: &RowFilter<'_>, prefix: &Key) -> bool {
    filter.shows_all_of(&KeyOrPrefix::prefix(prefix.clone()))
}

fn intact(tables: &Tables, prefix: &Key, written: Index, filter: &RowFilter<'_>) -> u64 {
    let target = KeyOrPrefix::prefix(prefix.clone());
    let keys = last_changes(&target, tables).filter(|(_, index)| *index == written);
    let mut keys: SortedSet<&[u8]> = keys.map(|(key, _)| key).collect();
    for rollout in tables
        .pushes
        .running()
        .filter(|rollout| rollout.id > written)
    {
        for edit in rollout.edits_under(&prefix.0) {
            keys.remove(edit.row.key());
        }
    }
    keys.into_iter()
        .filter(|key| filter.shows(Resource::Key, key))
        .count() as u64
}

fn followers(tables: &Tables, prefix: &Key) -> Vec<Follower> {
    // Many nodes apply the same prefix, so its newest change is looked up only once.
    let mut newest_by_prefix: SortedMap<&Key, Index> = SortedMap::new();
    let critical: SortedSet<_> = critical_checks(&tables.catalog)
        .map(|(node, _)| node)
        .collect();
    let mut found = Vec::new();
    for (node, applied_prefixes) in tables.pushes.follows.iter() {
        let Some(row) = tables.catalog.node(node) else {
            continue;
        };
        let mut prefixes = SortedMap::new();
        for applied in applied_prefixes.iter() {
            let Some(shared) = shared_prefix(applied, prefix) else {
                continue;
            };
            let newest = newest_by_prefix.entry(shared).or_insert_with(|| {
                newest_change(&KeyOrPrefix::prefix(shared.clone()), tables, |_| true)
                    .max(tables.index_min())
            });
            prefixes.insert(applied.clone(), *newest);
        }
        if !prefixes.is_empty() {
            let follower = Follower::new(&tables.catalog, &tables.pushes, &row.node, prefixes);
            found.push(Follower {
                is_critical: critical.contains(node),
                ..follower
            });
        }
    }
    found
}

/// Returns the prefix of the keys that both prefixes cover, which is the longer one. Returns `None`
/// if they do not overlap.
fn shared_prefix<'a>(one: &'a Key, other: &'a Key) -> Option<&'a Key> {
    if one.0.starts_with(&other.0) {
        Some(one)
    } else if other.0.starts_with(&one.0) {
        Some(other)
    } else {
        None
    }
}
