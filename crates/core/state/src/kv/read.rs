//! Answers KV queries, and finds the index of each answer. Clients wait for the index of a prefix
//! to rise, but a delete leaves no trace in the remaining keys. The index of a prefix is therefore
//! that of the newest change among both its keys and the tombstones of its deleted keys.
//!
//! Source: Consul 2.1 documentation, "Blocking queries"; transcripts kv/blocking, kv/basic.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::rows::{KvRow, KvTables};
use crate::acl::{Resource, RowFilter};
use crate::ids::{Index, Key};
use crate::watch::Topic;

/// A read of the key/value store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum KvQuery {
    /// The row of a single key.
    Get(Key),
    /// Every row under a prefix.
    List(Key),
    /// The key names under a prefix, each cut after the first separator that follows the prefix.
    Keys {
        prefix: Key,
        /// The separator after which names are cut. If it is empty, names are returned in full.
        separator: Vec<u8>,
    },
}

/// The answer to a read of keys.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum KvBody {
    /// Rows, sorted by the bytes of their keys. An empty list means that nothing was found.
    Rows(Vec<Arc<KvRow>>),
    /// Key names, sorted by their bytes.
    Keys(Vec<Key>),
}

impl KvQuery {
    /// Returns the key or prefix whose changes wake this query when it blocks.
    ///
    /// As in Consul, a query that lists a prefix with no keys under it also wakes for keys with
    /// similar names. For example, with the keys `app/dns` and `app/web`, a query for `app/db/`
    /// watches `app/`. `shared_with_neighbours` explains how that shorter prefix is chosen.
    pub(crate) fn topics(&self, tables: &KvTables) -> Vec<Topic> {
        match self {
            KvQuery::Get(key) => vec![Topic::KvKey(key.clone())],
            KvQuery::List(prefix) | KvQuery::Keys { prefix, .. } => {
                let is_empty = tables.under(prefix).next().is_none();
                let watched_prefix = if is_empty {
                    tables.shared_with_neighbours(prefix)
                } else {
                    prefix.clone()
                };
                vec![Topic::KvPrefix(watched_prefix)]
            }
        }
    }
}

/// Returns the index and the result of a query. `filter` hides the keys of a list that the caller
/// may not read.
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
            // `scan` yields the same rows as `under`, but is faster when all of them are read.
            let mut rows: Vec<Arc<KvRow>> = tables.scan(prefix).cloned().collect();
            let newest = rows.iter().map(|row| row.modify_index).max();
            rows.retain(|row| filter.shows(Resource::Key, row.key()));
            (prefix_index(tables, prefix, newest), KvBody::Rows(rows))
        }
        // Listing the top-level names with full read access does not need to visit every row,
        // because the index to report is simply that of the whole KV table. Other lists do, either
        // to find the highest modify index under the prefix, or to find out whether ACLs hide a
        // key.
        KvQuery::Keys { prefix, separator }
            if prefix.is_empty() && filter.shows_all(Resource::Key) =>
        {
            let prefix_len = 0;
            let keys = tables.top_names(|key| cut(key, prefix_len, separator));
            (tables.index, KvBody::Keys(keys))
        }
        KvQuery::Keys { prefix, separator } => {
            let mut newest = None;
            let rows = tables
                .scan(prefix)
                // Find the highest modify index before applying the ACL filter. Keys that the token
                // may not read also count towards the index of the response.
                .inspect(|row| newest = newest.max(Some(row.modify_index)))
                .filter(|row| filter.shows(Resource::Key, row.key()));
            let keys = names(rows, prefix, separator);
            (prefix_index(tables, prefix, newest), KvBody::Keys(keys))
        }
    }
}

/// Returns the blocking-query index of the keys under `prefix`, without building the list of those
/// keys. The cost still grows with the number of keys under `prefix`.
pub fn list_index(tables: &KvTables, prefix: &Key) -> Index {
    let newest = tables.scan(prefix).map(|row| row.modify_index).max();
    prefix_index(tables, prefix, newest)
}

/// Returns the index of the newest change under a prefix, including deletions. `newest` is the
/// highest modify index among the prefix's keys.
///
/// To match Consul, the index of the whole KV table is returned instead for the empty prefix, and
/// for a prefix that has neither keys nor tombstones of its own.
///
/// Source: Consul's behaviour, as recorded in transcripts/random/kv1, random/kv2.
fn prefix_index(tables: &KvTables, prefix: &Key, newest: Option<Index>) -> Index {
    if prefix.is_empty() {
        return tables.index;
    }
    let mut has_own_rows = newest.is_some();
    let mut newest_change = newest.unwrap_or_default();
    for tombstone in tables.tombstones_under(prefix) {
        has_own_rows |= !is_wider_delete(tombstone.tree_bytes, prefix);
        newest_change = newest_change.max(tombstone.index);
    }
    if !has_own_rows {
        return tables.index;
    }
    // Old tombstones are removed eventually, which must not lower the prefix's index. So report at
    // least `tables.floor`, which is no lower than the index of any removed tombstone.
    newest_change.max(tables.floor)
}

/// True if a tombstone comes from the recursive delete of a prefix that is shorter than `listed`.
/// `tree_bytes` is the length of the deleted prefix, or `None` after the delete of a single key.
///
/// If `a/` was deleted recursively, Consul computes the index for the empty prefix `a/b/` as if
/// there were no tombstones under it. `prefix_index` uses this function to do the same.
fn is_wider_delete(tree_bytes: Option<u32>, listed: &Key) -> bool {
    tree_bytes.is_some_and(|deleted_bytes| (deleted_bytes as usize) < listed.as_bytes().len())
}

/// Returns the keys of `rows` as the KV API lists them for `?keys&separator=`. Each key is cut
/// after the first `separator` that follows `prefix`, and duplicates are dropped. With the prefix
/// `a/` and the separator `/`, the keys `a/b/c` and `a/b/d` become the single name `a/b/`.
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

/// Cuts a name after the first separator that follows its first `prefix_len` bytes.
fn cut<'a>(name: &'a [u8], prefix_len: usize, separator: &[u8]) -> &'a [u8] {
    if separator.is_empty() {
        return name;
    }
    let rest = name.get(prefix_len..).unwrap_or_default();
    let position = rest
        .windows(separator.len())
        .position(|window| window == separator);
    let Some(position) = position else {
        return name;
    };
    let separator_end = prefix_len + position + separator.len();
    name.get(..separator_end).unwrap_or(name)
}
