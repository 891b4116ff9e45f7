//! Answers the queries about how changes of KV keys reach the nodes.
//!
//! A *push* writes many keys at one index. A *rollout* is a push that reaches the nodes in steps:
//! the nodes of each step see its edits early, and the KV store gets them only after the last step.
//! A *follower* is a node that syncs keys to local files or programs.
//!
//! Each answer comes with the index that a blocking query waits on. A rollout's id is the `Index`
//! at which it began, and `KeysVersion::pushes` lists such ids.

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

/// A query about bulk writes to one key prefix, and about their delivery to the nodes. New variants
/// go at the end, because the order is part of the encoding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum PushQuery {
    /// Returns the rollouts (KV changes that reach the nodes in steps) that overlap the given
    /// prefix, newest first.
    Rollouts(Key),
    /// Returns the KV changes under the given prefix that the given node should see, although they
    /// are not in the KV store yet. They come from staged rollouts, which try new values on a few
    /// nodes first.
    Steps(Key, NodeName),
    /// Returns the nodes that sync keys under the given prefix to local files or programs.
    Followers(Key),
    /// Counts the keys under the given prefix whose last write or deletion has the given index.
    /// Keys for which a newer change is still being rolled out to the nodes are not counted.
    Intact(Key, Index),
    /// Returns the id of the cluster and the index of its last restore or recovery. A node checks
    /// these when keys under the given prefix disappear. If either has changed, the keys may have
    /// been lost in a rebuild or restore, rather than deleted on purpose.
    Origin(Key),
    /// Returns the keys under the given prefix that are in use as locks or semaphores. Bulk writes,
    /// undos and partial restores skip these keys.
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

/// Tells a node which cluster it has read the keys of a prefix from.
///
/// The node sends one query for the keys and another for this value. The cluster might be rebuilt
/// or restored in between. To detect that, this value includes the lowest key under the prefix,
/// which the node compares with the keys that it has read.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct OriginProof {
    origin: KeysOrigin,
    /// The name and `CreateIndex` of the key that sorts first under the queried prefix.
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
            first: tables.kv.under(prefix).next().map(key_and_create_index),
        }
    }

    /// Returns the identity of the cluster that `rows` were read from, or the default value if it
    /// is uncertain.
    ///
    /// `rows` and `self` come from separate queries for the same prefix. If they disagree about the
    /// first key or its `CreateIndex`, the cluster may have been rebuilt or restored in between.
    pub fn of(&self, rows: &[Arc<KvRow>]) -> KeysOrigin {
        if rows.first().map(key_and_create_index) == self.first {
            self.origin.clone()
        } else {
            KeysOrigin::default()
        }
    }
}

fn key_and_create_index(row: &Arc<KvRow>) -> (Key, Index) {
    (row.key_owned(), row.create_index)
}

/// The changes under a key prefix that one node receives ahead of other nodes, because they are
/// being rolled out in steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct NodeSteps {
    /// The id and the edits of each rollout (a KV change that reaches the nodes in steps) that has
    /// reached this node, but is not yet written to the KV store.
    pending: Vec<(Index, Vec<Edit>)>,
    /// The lowest index at which this node may read the keys. During a staged rollout, the node can
    /// get new values before they are written to the KV store, and this is the index of the latest
    /// of those writes. An older read would take the node back to the old values.
    pub keys_index_min: Index,
}

impl NodeSteps {
    /// Returns the keys as this node should see them. A staged rollout gives some nodes new values
    /// before they reach the KV store. Those values (`self.pending`) are applied on top of the
    /// stored `rows`.
    ///
    /// `rows` were read at `index` by a separate query, which may be older or newer than `self`.
    /// Returns `None` if `index` is below `keys_index_min`, because the rows then lack a change
    /// that the node has already received.
    pub fn apply(
        &self,
        index: Index,
        rows: &[Arc<KvRow>],
    ) -> Option<(KeysVersion, Vec<Arc<KvRow>>)> {
        if index < self.keys_index_min {
            return None;
        }
        let mut keys: SortedMap<&[u8], _> = rows.iter().map(|row| (row.key(), row)).collect();
        let mut applied_ids = Vec::new();
        for (id, edits) in &self.pending {
            // Each edit expects its key to have a certain modify index. If one does not match,
            // apply none of `edits` to `keys`. A mismatch means that `rows` are out of date, or
            // that the key was written after the edits were prepared. In the second case, the edits
            // are either in the KV store already or will be rejected.
            let fits = edits
                .iter()
                .all(|edit| edit.fits(keys.get(edit.row.key()).copied()));
            if !fits {
                continue;
            }
            applied_ids.push(id.0);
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
                pushes: applied_ids,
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
    // Report at least this index, so that a blocking query's index does not go backwards when old
    // rollouts are evicted. `Intact`, `Origin` and `Followers` report only this index. It does not
    // follow their data, so blocking on them would miss changes.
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
        PushQuery::Intact(prefix, written) => {
            let count = count_intact(tables, prefix, *written, filter);
            (floor, PushBody::Intact(count))
        }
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
    // `shows_prefix` is called for its side effect: it marks the result as filtered by ACLs unless
    // the token may read the whole prefix. The mark depends only on the token, so it does not
    // reveal whether anything was actually hidden.
    shows_prefix(filter, prefix);

    let mut index = tables.pushes.floor;
    let mut rollouts = Vec::new();
    for rollout in tables.pushes.newest_first() {
        let overlaps = shared_prefix(&rollout.prefix, prefix).is_some();
        if !overlaps || !shows_prefix(filter, &rollout.prefix) {
            continue;
        }
        // A rollout last changed when it ended or, if it still runs, when its latest step began.
        if let Some(end) = &rollout.end {
            index = index.max(end.index);
        } else if let Some(step_index) = rollout.begun.last() {
            index = index.max(*step_index);
        }
        rollouts.push(Arc::new(errors::filtered(rollout, filter)));
    }
    (index, rollouts)
}

/// Returns the index for a blocking query, and the changes under `prefix` that `node` receives
/// ahead of other nodes because they are being rolled out in steps.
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
            // The values are in the KV store, so the node must read the keys at least that fresh.
            index = index.max(written_at);
            steps.keys_index_min = steps.keys_index_min.max(written_at);
        } else if let Some(end) = &rollout.end {
            // The rollout was stopped before it wrote anything, so the node loses the edits.
            index = index.max(end.index);
        } else {
            // The rollout has reached this node, but not yet the KV store.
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

/// Returns the nodes that sync keys under `prefix` to local files or programs. Nodes that ACLs hide
/// from the caller are replaced by a single nameless entry at the end. It tells the caller that the
/// list is incomplete, without revealing how many nodes are missing.
fn visible_followers(tables: &Tables, prefix: &Key, filter: &RowFilter<'_>) -> Vec<Follower> {
    let mut followers = all_followers(tables, prefix);
    let unfiltered_count = followers.len();
    followers.retain(|Follower { node, prefixes, .. }| {
        filter.shows(Resource::Node, node)
            && prefixes.keys().all(|prefix| shows_prefix(filter, prefix))
    });
    if followers.len() < unfiltered_count {
        let nameless = Follower::default();
        followers.push(nameless);
    }
    followers
}

/// True if the caller may read every key under `prefix`. Otherwise it also marks the answer as
/// filtered by ACLs, which may safely happen more than once.
fn shows_prefix(filter: &RowFilter<'_>, prefix: &Key) -> bool {
    filter.shows_all_of(&KeyOrPrefix::prefix(prefix.clone()))
}

/// Counts how many keys under `prefix` still have the change that was made at the index `written`.
/// Keys that the caller may not read are left out. So are keys that are about to be overwritten by
/// a newer rollout (a KV change that reaches the nodes in steps).
fn count_intact(tables: &Tables, prefix: &Key, written: Index, filter: &RowFilter<'_>) -> u64 {
    let target = KeyOrPrefix::prefix(prefix.clone());
    let mut keys: SortedSet<&[u8]> = last_changes(&target, tables)
        .filter(|(_, index)| *index == written)
        .map(|(key, _)| key)
        .collect();
    let later_rollouts = tables
        .pushes
        .running()
        .filter(|rollout| rollout.id > written);
    for rollout in later_rollouts {
        for edit in rollout.edits_under(&prefix.0) {
            keys.remove(edit.row.key());
        }
    }
    keys.into_iter()
        .filter(|key| filter.shows(Resource::Key, key))
        .count() as u64
}

/// Returns the nodes that copy keys under `prefix` to local files or programs. For each prefix that
/// a node copies, the result has the index of the newest change. Changes outside `prefix` are
/// ignored.
fn all_followers(tables: &Tables, prefix: &Key) -> Vec<Follower> {
    // Many nodes sync the same key prefix, so the index of its newest change is cached here.
    let mut newest_by_prefix: SortedMap<&Key, Index> = SortedMap::new();
    let critical_nodes: SortedSet<_> = critical_checks(&tables.catalog)
        .map(|(node, _)| node)
        .collect();
    let mut followers = Vec::new();
    for (node, synced_prefixes) in tables.pushes.follows.iter() {
        let Some(row) = tables.catalog.node(node) else {
            continue;
        };
        let mut prefixes = SortedMap::new();
        for synced in synced_prefixes.iter() {
            let Some(shared) = shared_prefix(synced, prefix) else {
                continue;
            };
            let newest = newest_by_prefix.entry(shared).or_insert_with(|| {
                let target = KeyOrPrefix::prefix(shared.clone());
                let every_key = |_: &[u8]| true;
                newest_change(&target, tables, every_key).max(tables.index_min())
            });
            prefixes.insert(synced.clone(), *newest);
        }
        if !prefixes.is_empty() {
            let follower = Follower::new(&tables.catalog, &tables.pushes, &row.node, prefixes);
            followers.push(Follower {
                is_critical: critical_nodes.contains(node),
                ..follower
            });
        }
    }
    followers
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
