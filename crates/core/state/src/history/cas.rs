//! When the keys of a target last changed, for writes that must not overwrite a newer change.

use super::rows::KeyOrPrefix;
use crate::ids::Index;
use crate::outcome::Refusal;
use crate::store::Tables;

/// The last changes of a target's keys; a key may appear twice. The history knows of deletions
/// whose tombstones are gone.
pub(crate) fn last_changes<'a>(
    target: &'a KeyOrPrefix,
    tables: &'a Tables,
) -> impl Iterator<Item = (&'a [u8], Index)> {
    let Tables { kv, history, .. } = tables;
    let deleted = kv
        .tombstones_from(&target.key)
        .take_while(|(key, _)| target.has(&key.0));
    let deleted = deleted.map(|(key, tombstone)| (key.as_bytes(), tombstone.index));
    let recorded = history
        .lists(target)
        .filter_map(|it| Some((&*it.key, it.changes.last()?.index)));
    target
        .rows(kv)
        .map(|row| (row.key(), row.modify_index))
        .chain(recorded)
        .chain(deleted)
}

/// The index of the newest change of the keys that count.
pub(crate) fn newest_change(
    target: &KeyOrPrefix,
    tables: &Tables,
    counts: impl Fn(&[u8]) -> bool,
) -> Index {
    let all = last_changes(target, tables).filter(|(key, _)| counts(key));
    all.map(|(_, index)| index).max().unwrap_or_default()
}

/// Refuses a write if one of the keys that count has changed after `cas`.
pub(crate) fn require_unchanged(
    target: &KeyOrPrefix,
    tables: &Tables,
    cas: Index,
    counts: impl Fn(&[u8]) -> bool,
) -> Result<(), Refusal> {
    let newest = newest_change(target, tables, counts).max(tables.backup.history.restored);
    if newest > cas {
        let key = target.key.to_string();
        let newest = newest.0;
        return Err(Refusal::Conflict(format!(
            "{key:?} has changed at index {newest}"
        )));
    }
    Ok(())
}
