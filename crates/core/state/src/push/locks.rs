//! The rule that protects locks from pushes, rollouts, undo and partial restores. These write keys
//! from another time or place, so they know nothing of the programs that hold them now.
//!
//! Invariant: none of them writes or deletes a held key. A plain write still does: locks are
//! advisory.

use std::sync::Arc;

use super::rows::Edit;
use crate::Key;
use crate::kv::KvRow;
use crate::store::Tables;

/// True if a session holds the key, or if the key lists the holders of a semaphore that is in use.
pub(crate) fn is_held(tables: &Tables, key: &[u8]) -> bool {
    let Some(row) = tables.kv.find(key) else {
        return false;
    };
    row.session().is_some() || tables.has_lock_rule() && is_semaphore_in_use(tables, row)
}

/// Each contender holds a key of its own, next to the list in `.lock`. Flags prove nothing: a
/// semaphore that is built on the HTTP API has none.
fn is_semaphore_in_use(tables: &Tables, row: &KvRow) -> bool {
    let folder = row.key().strip_suffix(b".lock");
    let Some(folder) = folder.filter(|folder| folder.last().is_none_or(|last| *last == b'/'))
    else {
        return false;
    };
    let is_in_folder = |row: &KvRow| {
        !row.key()
            .iter()
            .skip(folder.len())
            .any(|byte| *byte == b'/')
    };
    tables
        .kv
        .under(&folder.into())
        .any(|row| row.session().is_some() && is_in_folder(row))
}

pub(super) fn allows(tables: &Tables, edit: &Edit) -> bool {
    !(tables.has_lock_rule() && is_held(tables, edit.row.key()))
}

/// The keys of a prefix that a push leaves alone.
pub(super) fn held_rows<'a>(
    tables: &'a Tables,
    prefix: &Key,
) -> impl Iterator<Item = &'a Arc<KvRow>> + use<'a> {
    tables
        .kv
        .under(prefix)
        .filter(|row| tables.has_lock_rule() && is_held(tables, row.key()))
}
