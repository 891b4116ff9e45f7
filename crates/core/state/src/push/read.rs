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

/// Nodes can sync KV keys to local files or programs. This is a query about bulk writes to one key
/// prefix, and about how those nodes receive the written values. New variants go at the end,
/// because the order is part of the encoding.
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
    /// Counts how many of the keys that a write changed are still as that write left them. The
    /// fields are the prefix of the keys and the index of the write.
    ///
    /// A client can wait until nodes have copied its write to their local files or programs. If a
    /// later write has replaced some of the values, a node may never see them. The count lets the
    /// client notice that, instead of waiting in vain.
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

/// Tells a node that syncs a KV prefix which cluster it has read the keys from. It also says when
/// that cluster was last restored from a backup, or recovered after losing its quorum.
///
/// The keys and this value are fetched in two separate queries, and the cluster might be rebuilt or
/// restored in between. As a spot check, this value includes the name and `CreateIndex` of the
/// first key under the prefix. If the fetched keys begin differently, the two answers describe
/// different states, and this value is not trusted.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct OriginProof {
    origin: KeysOrigin,
    /// The name and `CreateIndex` of the first key under the queried prefix. The field `origin`
    /// says which cluster answered this query, but the keys themselves are fetched by a second
    /// query. The cluster might be rebuilt or restored in between. A different first key in the
    /// second answer is a sign of that, so `origin` is then not trusted.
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

    /// Returns the id of the cluster that the KV rows in `rows` were read from, and the index at
    /// which that cluster was last restored or recovered.
    ///
    /// Those two values were fetched by one query, and `rows` by another. If the two queries saw a
    /// different first key (by name or `CreateIndex`), the cluster may have been rebuilt or
    /// restored in between. The function then returns the default value, which means "unknown".
    /// This is only a spot check, and misses a restore that leaves the first key as it was.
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
    /// A node that copies KV keys to local files or programs must ignore any KV response whose
    /// `X-Consul-Index` is below this value.
    ///
    /// A rollout gives new values to selected nodes first, and writes them to the KV store later.
    /// This is the highest index at which a rollout that had selected the querying node made that
    /// write. An older response would take the node back to the old values.
    pub keys_index_min: Index,
}

impl NodeSteps {
    /// Returns the keys as this node should see them. A staged rollout gives some nodes new values
    /// before they reach the KV store. This function applies those values (`self.pending`) on top
    /// of `rows`, the rows of the KV store.
    ///
    /// The caller has read `rows` with a separate query, which reported `index`. A rollout may have
    /// written its values to the store after that index, and is then missing from both `rows` and
    /// `self.pending`. The node would go back to the old values, so this returns `None` in that
    /// case.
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
            // `edits` is a KV change that this node tries out before the change is written to the
            // KV store. The node applies the edits on top of `keys`, the rows that it has read from
            // the store.
            //
            // Each edit can name the modify index that it expects its key to have. If any key has a
            // different index, the edits were made for another state of the keys. For example, they
            // may have been written to the store by now. In that case, apply none of the edits, so
            // that the node does not use a mixture of two states.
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
    // `floor` is the lowest index that the queries below report. It keeps the index of a blocking
    // query from going backwards when the records of old rollouts (step-by-step KV changes) are
    // removed.
    //
    // Some of the match arms below track no index of their own, and simply report `floor`. Those
    // queries cannot be used as blocking queries, because their index does not rise when their
    // result changes.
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

/// Lists the rollouts (KV changes that reach the nodes in steps) that may affect keys under
/// `prefix`, newest first. Only rollouts whose keys the token may read are included. Also returns
/// the index at which the list last changed, for blocking queries.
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
            // `rollout` is a KV change that `node` was given to try out before the change was
            // stored. The change has since been written to the KV store at the index `written_at`,
            // so it is not sent to the node separately. The node reads the store with another
            // query, whose answer may be older. Tell the node to ignore answers from before
            // `written_at`, or it would go back to the old values.
            index = index.max(written_at);
            steps.keys_index_min = steps.keys_index_min.max(written_at);
        } else if let Some(end) = &rollout.end {
            // A staged rollout gave this node new KV values to test, but was cancelled before
            // writing them to the KV store. Do not send those values to the node any more. Raise
            // `index` so that the node's blocking query returns, and the node goes back to the
            // stored values.
            index = index.max(end.index);
        } else {
            // A staged rollout lets selected nodes test new KV values before it writes them to the
            // KV store. This rollout is still running and has selected this node, so send the node
            // the new values.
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

/// True if the caller may read every key under `prefix`.
///
/// If the caller may not, `filter` remembers that, and the query's response is later flagged as
/// filtered by ACLs. Setting that flag more than once does no harm.
fn shows_prefix(filter: &RowFilter<'_>, prefix: &Key) -> bool {
    filter.shows_all_of(&KeyOrPrefix::prefix(prefix.clone()))
}

/// Counts the keys under `prefix` that are still as the write at the index `written` left them.
/// Keys that the caller may not read are left out.
///
/// A client can wait until nodes have copied its write to their local files or programs. The count
/// tells the client whether some of its values have been replaced in the meantime. A key also
/// counts as replaced if selected nodes are trying out a newer value that is not in the KV store
/// yet.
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

/// Returns the nodes that sync keys under `prefix` to local files or programs. Each node comes with
/// the prefixes that it syncs, and with the index that it must reach for each to be up to date.
/// That index belongs to the newest change in the KV store that is under both the synced prefix and
/// `prefix`.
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
