//! Reconstructs the keys as they were at an index. The value of a key at that index is the one that
//! its next change replaced, unless the history has dropped a change in between.
//!
//! The history is complete only after an index called its *floor*. Below the floor, changes may be
//! missing, so a question about an older index fails unless the remaining changes settle it.
//!
//! A *rule* sets the limits for a key prefix. A limit of 0 changes turns the history off.

use std::sync::Arc;

use tribune_ordering::Order;
use tribune_sorted::SortedMap;

use super::error::HistoryError;
use super::rows::{Change, KeyDiff, KeyOrPrefix, PreviousState};
use super::tables::{HistoryTables, is_same};
use crate::ids::{Index, Key};
use crate::kv::KvRow;
use crate::store::Tables;

/// A function that says whether the client's ACL token may read a key. History queries skip the
/// keys that it may not read. They do not even fail because of a gap in such a key's history, since
/// the error would reveal the key.
pub(super) type Visible<'a> = &'a dyn Fn(&[u8]) -> bool;

/// Returns the KV rows of `target`, a key or a prefix, as they were at `index`.
///
/// Operators can configure a prefix to keep no old values. A key under such a prefix is included
/// only if it has not changed since `index`, because its earlier value is otherwise unknown.
pub(super) fn rows_at(
    tables: &Tables,
    target: &KeyOrPrefix,
    index: Index,
    is_visible: Visible<'_>,
) -> Result<Vec<Arc<KvRow>>, HistoryError> {
    let changed = changed_after(tables, target, index, is_visible)?;
    let mut rows = Vec::new();
    for row in target.rows(&tables.kv) {
        if !is_visible(row.key()) || changed.contains_key(row.key()) {
            continue;
        }
        let has_history = tables.history.rule_of(row.key()).limits.changes > 0;
        if has_history || row.modify_index <= index {
            rows.push(row.clone());
        }
    }
    rows.extend(changed.into_values().flatten());
    rows.order_by(|one, other| one.key().cmp(other.key()));
    Ok(rows)
}

/// Returns the keys that differ between the indexes `from` and `to`. Without `to`, the comparison
/// is with the present state.
pub(super) fn diff(
    tables: &Tables,
    target: &KeyOrPrefix,
    from: Index,
    to: Option<Index>,
    is_visible: Visible<'_>,
) -> Result<Vec<KeyDiff>, HistoryError> {
    let changed_since_from = changed_after(tables, target, from, is_visible)?;
    let changed_since_to = match to {
        Some(to) => changed_after(tables, target, to, is_visible)?,
        None => SortedMap::new(),
    };

    let keys = changed_since_from.keys().chain(
        changed_since_to
            .keys()
            .filter(|key| !changed_since_from.contains_key(*key)),
    );
    let mut differences = Vec::new();
    for name in keys {
        let key = Key::from(*name);
        // `changed_since_from` and `changed_since_to` hold the old rows of the keys that have
        // changed since each of the two compared indexes. If a map lacks this key, the key has not
        // changed since that index, so use its current row.
        let present = || tables.kv.get(&key).cloned();
        let before = changed_since_from
            .get(name)
            .cloned()
            .unwrap_or_else(present);
        let after = changed_since_to.get(name).cloned().unwrap_or_else(present);
        if !is_same(before.as_ref(), after.as_ref()) {
            differences.push(KeyDiff { key, before, after });
        }
    }
    differences.order_by(|one, other| one.key.cmp(&other.key));
    Ok(differences)
}

/// Returns the newest recorded change to `target`, which is one key or all keys under a prefix.
/// Keys that the client may not read, according to `is_visible`, are ignored.
pub(super) fn last_change(
    tables: &Tables,
    target: &KeyOrPrefix,
    is_visible: Visible<'_>,
) -> Result<Change, HistoryError> {
    let key_histories = tables
        .history
        .of(&tables.kv, target)
        .filter(|history| is_visible(history.key));
    let last = key_histories
        .filter_map(|history| history.changes.last().cloned())
        .max_by_key(|change| change.index);
    last.ok_or_else(|| HistoryError::NoChange {
        target: target.key.clone(),
    })
}

/// Returns the keys that have changed after `index`, each with the row that it had at that index.
/// Fails if the history cannot tell that exactly.
fn changed_after<'a>(
    Tables { history, kv, .. }: &'a Tables,
    target: &'a KeyOrPrefix,
    index: Index,
    is_visible: Visible<'_>,
) -> Result<SortedMap<&'a [u8], Option<Arc<KvRow>>>, HistoryError> {
    let is_off = history.rule_of(&target.key.0).limits.changes == 0;
    if is_off {
        return Err(HistoryError::Off {
            target: target.key.clone(),
        });
    }
    // A restore discards the changes made after its backup was taken, so the values at an index
    // between the two are unknown.
    if let Some((_, restored_at)) = history
        .restores
        .iter()
        .find(|(backup_at, restored_at)| *backup_at < index && index < *restored_at)
    {
        return Err(HistoryError::Restored {
            index,
            restored_at: *restored_at,
        });
    }

    let floor = floor_of(history, target);
    let mut changed = SortedMap::new();
    let mut has_found_history = false;
    let key_histories = history.of(kv, target);
    for key_history in key_histories.filter(|key_history| is_visible(key_history.key)) {
        has_found_history = true;
        let next = key_history
            .changes
            .iter()
            .find(|change| change.index > index);
        let Some(next) = next else {
            continue;
        };
        let row = row_before(next, key_history.key, index, floor, target)?;
        changed.insert(key_history.key, row);
    }

    // For a query about a single key, the value at `index` is known if the key has a recorded
    // history, or if its current row has not been modified since `index`.
    let is_single_key_known = has_found_history
        || kv
            .get(&target.key)
            .is_some_and(|row| row.modify_index <= index);
    // The history may have forgotten keys that were deleted at or before the index `floor`. So
    // refuse a query about an older index, unless it asks for a single key whose value at that
    // index is known.
    let is_certain_below_floor = !target.is_prefix && is_single_key_known;
    if index < floor && !is_certain_below_floor {
        return Err(too_old(target, floor));
    }
    Ok(changed)
}

/// The value of `Change::previous` if the index of the key's previous change is unknown.
const UNKNOWN_INDEX: Index = Index(0);

/// Returns the row that `key` had at `index`, given `next`, its first recorded change after that
/// index. Fails if the row was purged, or if a change in between may have been dropped.
fn row_before(
    next: &Change,
    key: &[u8],
    index: Index,
    floor: Index,
    target: &KeyOrPrefix,
) -> Result<Option<Arc<KvRow>>, HistoryError> {
    // `next.before` holds the row that the change `next` overwrote. If that row was last modified
    // at or before `index`, it is the row that the key had at `index`.
    if let PreviousState::Row(row) = &next.before
        && row.modify_index <= index
    {
        return Ok(Some(row.clone()));
    }

    // `next` is the key's first recorded change after `index`, and `next.previous` is the index of
    // the change before it. If that earlier change also came after `index`, the history must have
    // dropped it, together with the value that the key had at `index`.
    if next.previous > index {
        return Err(HistoryError::ValueDropped {
            key: key.into(),
            index,
        });
    }
    // `next` is the key's first recorded change after the requested `index`. If it names no
    // previous change, either there was none, or the history had already forgotten the key. Keys
    // are forgotten only up to the index `floor`, so an `index` below that cannot be answered
    // safely.
    let is_previous_unknown = next.previous == UNKNOWN_INDEX;
    if is_previous_unknown && index < floor {
        return Err(too_old(target, floor));
    }

    match &next.before {
        // The row was modified after `index`, but still has the value from then. The history does
        // not record writes that leave the value and flags alone, such as acquiring a lock.
        PreviousState::Row(row) => Ok(Some(row.clone())),
        PreviousState::Absent => Ok(None),
        PreviousState::Purged => Err(HistoryError::Purged { key: key.into() }),
    }
}

fn too_old(target: &KeyOrPrefix, floor: Index) -> HistoryError {
    HistoryError::TooOld {
        target: target.key.clone(),
        floor,
    }
}

/// Returns the index after which the KV history knows of every changed key in `target`. If a key
/// has changed after that index, at least its last change is still recorded. A key that last
/// changed at or before that index may have been dropped from the history altogether.
fn floor_of(history: &HistoryTables, target: &KeyOrPrefix) -> Index {
    // Longer prefixes inside `target` can have their own retention rules. Each rule has a `floor`,
    // the index up to which its keys may be missing from the history. Skip the rules that keep no
    // history, because their keys are not reconstructed from it.
    let rules = history.groups.iter().map(|group| &group.rule);
    let nested_rules = rules.filter(|rule| target.has(&rule.prefix.0) && rule.limits.changes > 0);

    // A retention rule drops old changes from the history, and removing the rule does not bring
    // them back. For each removed rule, `history.gaps` has its key prefix and the index up to which
    // the history under that prefix may be incomplete.
    let gap_floors = history
        .gaps
        .iter()
        .filter(|(prefix, _)| target.overlaps(prefix))
        .map(|(_, floor)| *floor);
    nested_rules
        .map(|rule| rule.floor)
        .chain(gap_floors)
        .fold(history.rule_of(&target.key.0).floor, Index::max)
}
