//! Queries of keys, and the index of each answer. Clients wait for the index of a prefix to rise,
//! but its remaining keys show nothing of a delete. So the index is that of the newest change among
//! both the keys and the tombstones under the prefix.
//!
//! Source: Consul 2.1 documentation, "Blocking queries"; transcripts kv/blocking, kv/basic.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::rows::{KvRow, KvTables};
use crate::acl::{Resource, RowFilter};
use crate::ids::{Index, Key};
use crate::watch::Topic;

/// One read of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum KvQuery {
    /// One key.
    Get(Key),
    /// Every row under a prefix.
    List(Key),
    /// The names under a prefix, cut after the first separator beyond it.
    Keys {
        prefix: Key,
        /// Where names are cut; empty cuts nothing.
        separator: Vec<u8>,
    },
}

/// The answer to a read of keys.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum KvBody {
    /// Rows in byte order; none means not found.
    Rows(Vec<Arc<KvRow>>),
    /// Names in byte order.
    Keys(Vec<Key>),
}

impl KvQuery {
    /// The topics that end a wait for another answer. An empty list has the index of the whole
    /// table and also wakes for neighbouring keys, as in Consul: clients that read several prefixes
    /// one after the other rely on it.
    pub(crate) fn topics(&self, tables: &KvTables) -> Vec<Topic> {
        match self {
            KvQuery::Get(key) => vec![Topic::KvKey(key.clone())],
            KvQuery::List(prefix) | KvQuery::Keys { prefix, .. } => {
                let is_empty = tables.under(prefix).next().is_none();
                let start = if is_empty {
                    tables.shared_with_neighbours(prefix)
                } else {
                    prefix.clone()
                };
                vec![Topic::KvPrefix(start)]
            }
        }
    }
}

pub(crate) fn answer(
    tables: &KvTables,
    query: &KvQuery,
    filter: &RowFilter<'_>,
) -> (Index, KvBody) {
    match query {
        KvQuery::Get(key) => match tables.get(key) {
            Some(row) => (row.modify_index, KvBody::Rows(vec![row.clone()])),
            None => (tables.index, KvBody::Rows(Vec::new())),
        },
        KvQuery::List(prefix) => {
            let mut rows: Vec<Arc<KvRow>> = tables.scan(prefix).cloned().collect();
            let newest = rows.iter().map(|row| row.modify_index).max();
            rows.retain(|row| filter.shows(Resource::Key, row.key()));
            (prefix_index(tables, prefix, newest), KvBody::Rows(rows))
        }
        // The index of any other prefix depends on all its rows, and so does `is_filtered`.
        KvQuery::Keys { prefix, separator }
            if prefix.is_empty() && filter.shows_all(Resource::Key) =>
        {
            let keys = tables.top_names(|key| cut(key, 0, separator));
            (prefix_index(tables, prefix, None), KvBody::Keys(keys))
        }
        KvQuery::Keys { prefix, separator } => {
            let mut newest = None;
            let rows = tables.scan(prefix).filter(|row| {
                newest = newest.max(Some(row.modify_index));
                filter.shows(Resource::Key, row.key())
            });
            let keys = names(rows, prefix, separator);
            (prefix_index(tables, prefix, newest), KvBody::Keys(keys))
        }
    }
}

/// The index of a list of the keys with a prefix. This visits them all.
pub fn list_index(tables: &KvTables, prefix: &Key) -> Index {
    prefix_index(
        tables,
        prefix,
        tables.scan(prefix).map(|row| row.modify_index).max(),
    )
}

/// The index of the newest change under the prefix, deletions included. The empty prefix has the
/// index of the whole table, and so has one without keys and tombstones. Tombstones of the deletion
/// of a larger tree do not count for that.
///
/// Source: recordings random/kv1, random/kv2.
fn prefix_index(tables: &KvTables, prefix: &Key, newest: Option<Index>) -> Index {
    if prefix.is_empty() {
        return tables.index;
    }
    let mut is_known = newest.is_some();
    let mut index = newest.unwrap_or_default().max(tables.floor);
    for tombstone in tables.tombstones_under(prefix) {
        let prefix_bytes = prefix.as_bytes().len();
        is_known |= tombstone
            .tree_bytes
            .is_none_or(|tree| tree as usize >= prefix_bytes);
        index = index.max(tombstone.index);
    }
    if is_known { index } else { tables.index }
}

/// The names of the rows under a prefix.
pub(crate) fn names<'a>(
    rows: impl Iterator<Item = &'a Arc<KvRow>>,
    prefix: &Key,
    separator: &[u8],
) -> Vec<Key> {
    let mut names: Vec<Key> = Vec::new();
    for row in rows {
        let name = cut(row.key(), prefix.as_bytes().len(), separator);
        if names.last().is_none_or(|last| last.as_bytes() != name) {
            names.push(Key::from(name));
        }
    }
    names
}

/// The name up to and including the first separator beyond the prefix.
fn cut<'a>(name: &'a [u8], prefix_len: usize, separator: &[u8]) -> &'a [u8] {
    if separator.is_empty() {
        return name;
    }
    let rest = name.get(prefix_len..).unwrap_or_default();
    match rest
        .windows(separator.len())
        .position(|window| window == separator)
    {
        Some(at) => name
            .get(..prefix_len + at + separator.len())
            .unwrap_or(name),
        None => name,
    }
}
