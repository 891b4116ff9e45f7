//! Finds out when keys last changed. A check-and-set (CAS) write names an index, and must be
//! refused if one of its keys has changed after that index.

use super::rows::KeyOrPrefix;
use crate::ids::Index;
use crate::outcome::Refusal;
use crate::store::Tables;

/// Returns each key that matches `target` (a key or a prefix), with the index of its last change. A
/// key may appear more than once.
///
/// Deleted keys are included. They are found in the tombstones, and in the KV history, which still
/// records a deletion after its tombstone has been reaped.
pub(crate) fn last_changes<'a>(
    target: &'a KeyOrPrefix,
    tables: &'a Tables,
) -> impl Iterator<Item = (&'a [u8], Index)> {
    let Tables { kv, history, .. } = tables;
    let from_tombstones = kv
        .tombstones_from(&target.key)
        .take_while(|(key, _)| target.has(&key.0))
        .map(|(key, tombstone)| (key.as_bytes(), tombstone.index));
    let from_history = history.lists(target).filter_map(|list| {
        let last_change = list.changes.last()?;
        Some((&*list.key, last_change.index))
    });
    let from_rows = target.rows(kv).map(|row| (row.key(), row.modify_index));
    from_rows.chain(from_history).chain(from_tombstones)
}

/// Returns the index of the newest change among the keys that `is_relevant` accepts, or 0 if there
/// is none.
pub(crate) fn newest_change(
    target: &KeyOrPrefix,
    tables: &Tables,
    is_relevant: impl Fn(&[u8]) -> bool,
) -> Index {
    last_changes(target, tables)
        .filter(|(key, _)| is_relevant(key))
        .map(|(_, index)| index)
        .max()
        .unwrap_or_default()
}

/// Refuses a write if a key that `is_relevant` accepts has changed after `cas`. A full restore
/// counts as a change of every key.
pub(crate) fn require_unchanged(
    target: &KeyOrPrefix,
    tables: &Tables,
    cas: Index,
    is_relevant: impl Fn(&[u8]) -> bool,
) -> Result<(), Refusal> {
    let restored_at = tables.backup.history.restored;
    let changed_at = newest_change(target, tables, is_relevant).max(restored_at);
    if changed_at > cas {
        let key = target.key.to_string();
        let Index(index) = changed_at;
        return Err(Refusal::Conflict(format!(
            "{key:?} has changed at index {index}"
        )));
    }
    Ok(())
}
