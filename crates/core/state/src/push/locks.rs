//! The rule that protects locks from pushes (atomic writes of many keys), rollouts, undo and
//! partial restores. These operations write keys from another time or place, so they cannot know
//! which programs hold those keys now.
//!
//! Invariant: none of these operations writes or deletes a held key. A plain write still does,
//! because locks are advisory.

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
    if row.session().is_some() {
        return true;
    }
    tables.has_lock_rule() && is_semaphore_in_use(tables, row)
}

/// True if `row` is the `.lock` key of a Consul semaphore that is in use. That is the case if a
/// session holds another key in the same directory.
///
/// `consul lock` marks its semaphore keys with a special `Flags` value, but programs that build a
/// semaphore directly on the HTTP API do not. So this function ignores the flags.
fn is_semaphore_in_use(tables: &Tables, row: &KvRow) -> bool {
    let Some(directory) = row.key().strip_suffix(b".lock") else {
        return false;
    };
    if !directory.is_empty() && !directory.ends_with(b"/") {
        return false;
    }
    tables.kv.under(&directory.into()).any(|contender| {
        contender.session().is_some() && is_direct_child(contender.key(), directory)
    })
}

/// True if `key`, which begins with `directory`, is not in one of its subdirectories.
fn is_direct_child(key: &[u8], directory: &[u8]) -> bool {
    !key.iter().skip(directory.len()).any(|byte| *byte == b'/')
}

/// Returns false if `edit` would change a key that is in use as a lock or semaphore. Always returns
/// true until the cluster has been upgraded to a format version with this rule (`has_lock_rule`).
pub(super) fn allows(tables: &Tables, edit: &Edit) -> bool {
    !(tables.has_lock_rule() && is_held(tables, edit.row.key()))
}

/// Returns the keys under `prefix` that are in use as locks or semaphores. A bulk write leaves
/// these keys unchanged.
pub(super) fn held_rows<'a>(
    tables: &'a Tables,
    prefix: &Key,
) -> impl Iterator<Item = &'a Arc<KvRow>> + use<'a> {
    tables
        .kv
        .under(prefix)
        .filter(|row| tables.has_lock_rule() && is_held(tables, row.key()))
}
