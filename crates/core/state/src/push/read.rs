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

/// Each is about a prefix. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum PushQuery {
    /// The rollouts that overlap it, the newest first.
    Rollouts(Key),
    /// What rollouts mean for its keys on one node.
    Steps(Key, NodeName),
    /// The nodes that apply some of its keys.
    Followers(Key),
    /// How many of the keys that the entry with this index wrote or deleted are still that way, on
    /// all nodes.
    Intact(Key, Index),
    /// The cluster that its keys come from.
    Origin(Key),
    /// The keys that a push, an undo or a partial restore leaves alone.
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

/// The origin of a prefix's keys. A node reads the keys apart, perhaps from an earlier cluster.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct OriginProof {
    origin: KeysOrigin,
    /// The first key, with the index of its creation.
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

    /// Unknown if these rows are from another state.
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

/// What rollouts mean for the keys of a prefix on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct NodeSteps {
    /// The rollouts that have selected the node and not written their keys, by id.
    pending: Vec<(Index, Vec<Edit>)>,
    /// A rollout has written keys at this index. Older ones would take the node back.
    pub keys_index_min: Index,
}

impl NodeSteps {
    /// The keys that the node is to use. `rows` and their index come from another read, which may
    /// be older or newer. None if they are too old.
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
            // Otherwise the rollout has ended or will fail, or the rows are older than it.
            if edits
                .iter()
                .all(|edit| edit.fits(keys.get(edit.row.key()).copied()))
            {
                pushes.push(id.0);
                for edit in edits {
                    match edit.after() {
                        Some(row) => keys.insert(row.key(), row),
                        None => keys.remove(edit.row.key()),
                    };
                }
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
    let pushes = &tables.pushes;
    let mut index = tables.pushes.floor;
    let last_index = |rollout: &Rollout| {
        rollout
            .end
            .as_ref()
            .map(|end| end.index)
            .or(rollout.begun.last().copied())
    };
    let body = match query {
        PushQuery::Rollouts(prefix) => {
            let all = pushes.newest_first();
            let found = all.filter(|rollout| longer(&rollout.prefix, prefix).is_some());
            let shows = |prefix: &Key| filter.shows_all_of(&KeyOrPrefix::prefix(prefix.clone()));
            // This marks the answer as filtered by the permissions alone.
            shows(prefix);
            let found = found.filter(|rollout| shows(&rollout.prefix));
            let found: Vec<_> = found
                .map(|it| Arc::new(errors::filtered(it, filter)))
                .collect();
            index = found
                .iter()
                .filter_map(|it| last_index(it))
                .fold(index, Index::max);
            PushBody::Rollouts(found)
        }
        PushQuery::Steps(prefix, node) => {
            let mut steps = NodeSteps::default();
            let node = node.folded();
            for rollout in pushes.rollouts.values().filter(|it| it.concerns(&prefix.0)) {
                let Some(selected_at) = rollout.selected_at(&node) else {
                    continue;
                };
                let left_at = rollout
                    .written()
                    .or(rollout.end.as_ref().map(|end| end.index));
                index = index.max(left_at.unwrap_or(selected_at));
                steps.keys_index_min = steps
                    .keys_index_min
                    .max(rollout.written().unwrap_or_default());
                if left_at.is_none() {
                    let edits = rollout.edits_under(&prefix.0);
                    let edits = edits.filter(|edit| filter.shows(Resource::Key, edit.row.key()));
                    steps.pending.push((rollout.id, edits.cloned().collect()));
                }
            }
            PushBody::Steps(steps)
        }
        PushQuery::Intact(prefix, written) => {
            PushBody::Intact(intact(tables, prefix, *written, filter))
        }
        PushQuery::Origin(prefix) => PushBody::Origin(OriginProof::new(tables, prefix)),
        PushQuery::Held(prefix) => {
            let rows = locks::held_rows(tables, prefix);
            let shown = rows.filter(|row| filter.shows(Resource::Key, row.key()));
            index = index.max(tables.kv.index);
            PushBody::Held(shown.cloned().collect())
        }
        PushQuery::Followers(prefix) => {
            let mut found = followers(tables, prefix);
            let count = found.len();
            found.retain(|Follower { node, prefixes, .. }| {
                let shows =
                    |prefix: &Key| filter.shows_all_of(&KeyOrPrefix::prefix(prefix.clone()));
                filter.shows(Resource::Node, node) && prefixes.keys().all(shows)
            });
            found.extend((found.len() < count).then(Follower::default));
            PushBody::Followers(found)
        }
    };
    (index, body)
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
        rollout
            .edits_under(&prefix.0)
            .for_each(|edit| _ = keys.remove(edit.row.key()));
    }
    keys.into_iter()
        .filter(|key| filter.shows(Resource::Key, key))
        .count() as u64
}

fn followers(tables: &Tables, prefix: &Key) -> Vec<Follower> {
    let mut newest: SortedMap<&Key, Index> = SortedMap::new();
    let critical: SortedSet<_> = critical_checks(&tables.catalog)
        .map(|(node, _)| node)
        .collect();
    let mut found = Vec::new();
    for (node, all) in tables.pushes.follows.iter() {
        let Some(row) = tables.catalog.node(node) else {
            continue;
        };
        let prefixes = all.iter().filter_map(|own| {
            let shared = longer(own, prefix)?;
            let find = || {
                newest_change(&KeyOrPrefix::prefix(shared.clone()), tables, |_| true)
                    .max(tables.index_min())
            };
            Some((own.clone(), *newest.entry(shared).or_insert_with(find)))
        });
        let prefixes: SortedMap<Key, Index> = prefixes.collect();
        if !prefixes.is_empty() {
            let follower = Follower::new((&tables.catalog, &tables.pushes), &row.node, prefixes);
            found.push(Follower {
                is_critical: critical.contains(node),
                ..follower
            });
        }
    }
    found
}

/// The longer of two prefixes, if it begins with the other.
fn longer<'a>(one: &'a Key, other: &'a Key) -> Option<&'a Key> {
    [(one, other), (other, one)]
        .into_iter()
        .find(|(a, b)| a.0.starts_with(&b.0))
        .map(|it| it.0)
}
