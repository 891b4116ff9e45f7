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

/// A query about the pushes (bulk writes) to one key prefix, and how nodes receive them. New
/// variants go at the end, because the order is part of the encoding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum PushQuery {
    /// Returns the rollouts that overlap the given prefix, newest first.
    Rollouts(Key),
    /// Returns the edits under the given prefix that rollouts give to the given node before they
    /// are in the KV store.
    Steps(Key, NodeName),
    /// Returns the nodes that sync keys under the given prefix to local files or programs.
    Followers(Key),
    /// Counts the keys under the prefix that are still as the write at the given index left them. A
    /// client that waits for nodes to sync that write can thus notice that its values were
    /// replaced.
    Intact(Key, Index),
    /// Returns the id of the cluster, and the index at which the cluster was last restored from a
    /// backup or recovered after losing its quorum.
    ///
    /// A node that copies the keys under the given prefix sends this query when keys disappear. If
    /// the id or the index differs from what the node saw before, the keys may have been lost by
    /// accident rather than deleted on purpose.
    Origin(Key),
    /// Returns the keys under the given prefix that are in use as locks or semaphores. Bulk writes,
    /// resets to earlier values and partial restores leave these keys unchanged, so that they do
    /// not disturb the programs that hold the locks.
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

/// Tells a node which cluster its synced keys come from, and when that cluster was last restored or
/// recovered. If keys disappear, the node can then tell whether they may have been lost rather than
/// deleted.
///
/// The node fetches the keys with a separate query, and a restore may happen between the two
/// queries. So this answer also names the first key under the synced prefix. If the fetched keys
/// start with a different key, the two answers come from different states, and the node ignores
/// this one.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct OriginProof {
    origin: KeysOrigin,
    /// The name and `CreateIndex` of the first key under the queried prefix.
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

    /// Returns which cluster `rows` come from, and when that cluster was last restored or
    /// recovered.
    ///
    /// `rows` and `self` are the answers to two queries, and a restore may have happened between
    /// them. So if they disagree on the first key, this returns the default value, which means
    /// "unknown". This check misses a restore that leaves the first key as it was.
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
    /// The id and the edits of each rollout that this node is trying out. A rollout sends its edits
    /// directly to selected nodes first, and writes them to the KV store only in its final step.
    pending: Vec<(Index, Vec<Edit>)>,
    /// The highest index at which a rollout that had selected this node wrote to the KV store. The
    /// node must ignore KV responses with a lower index, which would take it back to the old
    /// values.
    pub keys_index_min: Index,
}

impl NodeSteps {
    /// Returns the keys as this node should see them: the pending edits of rollouts on top of
    /// `rows`, which a separate query has read from the KV store at `keys_index`.
    ///
    /// Returns `None` if a rollout has written to the store after `keys_index`. Its values would be
    /// missing from both `rows` and the pending edits.
    pub fn apply(
        &self,
        keys_index: Index,
        rows: &[Arc<KvRow>],
    ) -> Option<(KeysVersion, Vec<Arc<KvRow>>)> {
        if keys_index < self.keys_index_min {
            return None;
        }
        let mut keys: SortedMap<&[u8], _> = rows.iter().map(|row| (row.key(), row)).collect();
        let mut applied_rollout_ids = Vec::new();
        for (rollout_id, edits) in &self.pending {
            // Each of the rollout's edits holds the modify index that its key had when the rollout
            // began. If a key in `keys` has a different index, the edits do not belong on top of
            // these keys. For example, the rollout may have stored them already. Skip the whole
            // rollout then, so that the node does not see only a part of it.
            let fits = edits
                .iter()
                .all(|edit| edit.fits(keys.get(edit.row.key()).copied()));
            if !fits {
                continue;
            }
            applied_rollout_ids.push(rollout_id.0);
            for edit in edits {
                match edit.after() {
                    Some(row) => keys.insert(row.key(), row),
                    None => keys.remove(edit.row.key()),
                };
            }
        }
        Some((
            KeysVersion {
                index: keys_index.0,
                pushes: applied_rollout_ids,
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
    // `floor` is the lowest index that a `PushQuery` reports. It keeps a blocking query's index
    // from going backwards when old rollouts are removed.
    //
    // The arms below that return just `floor` do not track when their result changes, so they are
    // not suitable for blocking queries.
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

/// Lists the rollouts that overlap `prefix` and whose keys the token may read, newest first. Also
/// returns the index at which the list last changed.
fn visible_rollouts(
    tables: &Tables,
    prefix: &Key,
    filter: &RowFilter<'_>,
) -> (Index, Vec<Arc<Rollout>>) {
    // `shows_prefix` is called for its side effect: it marks the result as filtered by ACLs unless
    // the token may read the whole prefix. The mark deliberately depends only on the token.
    // Otherwise it would reveal that changes are being made to keys that the token may not read.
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
    let mut query_index = tables.pushes.floor;
    let mut steps = NodeSteps::default();
    for rollout in tables.pushes.rollouts.values() {
        if !rollout.concerns(&prefix.0) {
            continue;
        }
        let Some(selected_at) = rollout.selected_at(&node) else {
            continue;
        };

        if let Some(written_at) = rollout.written() {
            // This rollout has written its values to the KV store at the index `written_at`. Wake
            // the node's blocking query, and tell the node to ignore KV responses with a lower
            // index, which would take it back to the old values.
            query_index = query_index.max(written_at);
            steps.keys_index_min = steps.keys_index_min.max(written_at);
        } else if let Some(end) = &rollout.end {
            // The rollout was cancelled. Wake the node's blocking query, so that the node goes back
            // to the stored values.
            query_index = query_index.max(end.index);
        } else {
            // The rollout has selected this node to try its KV changes, which are not in the KV
            // store yet. So include those changes in the answer to the node.
            query_index = query_index.max(selected_at);
            let edits = rollout
                .edits_under(&prefix.0)
                .filter(|edit| filter.shows(Resource::Key, edit.row.key()))
                .cloned()
                .collect();
            steps.pending.push((rollout.id, edits));
        }
    }
    (query_index, steps)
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

/// True if the caller may read every key under `prefix`. If not, `filter` also flags the response
/// as filtered by ACLs.
fn shows_prefix(filter: &RowFilter<'_>, prefix: &Key) -> bool {
    filter.shows_all_of(&KeyOrPrefix::prefix(prefix.clone()))
}

/// Counts the readable keys under `prefix` that are still as the write at the index `written` left
/// them. Leaves out a key if a later rollout is trying out a new value for it on some nodes.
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

/// Returns the nodes that sync keys under `prefix`. Each synced prefix comes with the index that
/// the node must reach: that of the newest change under both the synced prefix and `prefix`.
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
