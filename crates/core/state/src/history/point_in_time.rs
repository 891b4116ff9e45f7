//! Finds the keys as they were at an index. A key was what its next change has replaced, unless a
//! change between has left the history.

use std::sync::Arc;

use tribune_ordering::Order;
use tribune_sorted::SortedMap;

use super::error::HistoryError;
use super::rows::{Before, Change, KeyDiff, KeyOrPrefix};
use super::tables::{HistoryTables, is_same};
use crate::ids::{Index, Key};
use crate::kv::KvRow;
use crate::store::Tables;

/// The keys that a caller may read. The others have no effect on an answer, nor on its error.
pub(super) type Visible<'a> = &'a dyn Fn(&[u8]) -> bool;

/// The rows of a target at an index. Of keys without history, it has those that are unchanged.
pub(super) fn rows_at(
    tables: &Tables,
    target: &KeyOrPrefix,
    index: Index,
    is_visible: Visible<'_>,
) -> Result<Vec<Arc<KvRow>>, HistoryError> {
    let changed = changed_after(tables, target, index, is_visible)?;
    let is_unchanged = |row: &&Arc<KvRow>| {
        let has_history = tables.history.rule_of(row.key()).limits.changes > 0;
        is_visible(row.key())
            && !changed.contains_key(row.key())
            && (has_history || row.modify_index <= index)
    };
    let mut rows: Vec<_> = target
        .rows(&tables.kv)
        .filter(is_unchanged)
        .cloned()
        .collect();
    rows.extend(changed.into_values().flatten());
    rows.order_by(|one, other| one.key().cmp(other.key()));
    Ok(rows)
}

/// The keys that differ between two indexes. Without `to`, that is now.
pub(super) fn diff(
    tables: &Tables,
    target: &KeyOrPrefix,
    (from, to): (Index, Option<Index>),
    is_visible: Visible<'_>,
) -> Result<Vec<KeyDiff>, HistoryError> {
    let earlier = changed_after(tables, target, from, is_visible)?;
    let later = to
        .map(|to| changed_after(tables, target, to, is_visible))
        .transpose()?
        .unwrap_or_default();
    let keys = earlier
        .keys()
        .chain(later.keys().filter(|key| !earlier.contains_key(*key)));
    let differences = keys.filter_map(|name| {
        let key = Key::from(*name);
        let [before, after] = [&earlier, &later].map(|side| {
            side.get(name)
                .cloned()
                .unwrap_or_else(|| tables.kv.get(&key).cloned())
        });
        (!is_same(before.as_ref(), after.as_ref())).then_some(KeyDiff { key, before, after })
    });
    let mut differences: Vec<KeyDiff> = differences.collect();
    differences.order_by(|one, other| one.key.cmp(&other.key));
    Ok(differences)
}

/// The last change of a target.
pub(super) fn last_change(
    tables: &Tables,
    target: &KeyOrPrefix,
    is_visible: Visible<'_>,
) -> Result<Change, HistoryError> {
    let all = tables
        .history
        .of(&tables.kv, target)
        .filter(|history| is_visible(history.key));
    let last = all
        .filter_map(|history| history.changes.last().cloned())
        .max_by_key(|change| change.index);
    last.ok_or_else(|| HistoryError::NoChange {
        target: target.key.clone(),
    })
}

/// The keys that have changed after an index, each with its row at that index.
fn changed_after<'a>(
    Tables { history, kv, .. }: &'a Tables,
    target: &'a KeyOrPrefix,
    index: Index,
    is_visible: Visible<'_>,
) -> Result<SortedMap<&'a [u8], Option<Arc<KvRow>>>, HistoryError> {
    if history.rule_of(&target.key.0).limits.changes == 0 {
        return Err(HistoryError::Off {
            target: target.key.clone(),
        });
    }
    if let Some((_, to)) = history
        .restores
        .iter()
        .find(|(from, to)| *from < index && index < *to)
    {
        return Err(HistoryError::Restored {
            index,
            restored_at: *to,
        });
    }
    let floor = floor_of(history, target);
    let too_old = || HistoryError::TooOld {
        target: target.key.clone(),
        floor,
    };
    let mut changed = SortedMap::new();
    let mut is_proven = false;
    for found in history.of(kv, target).filter(|found| is_visible(found.key)) {
        let next = found.changes.iter().find(|change| change.index > index);
        let Some(next) = next else {
            is_proven = true;
            continue;
        };
        let row = match &next.before {
            Before::Row(row) if row.modify_index <= index => Some(row.clone()),
            _ if next.previous > index => {
                return Err(HistoryError::ValueDropped {
                    key: found.key.into(),
                    index,
                });
            }
            _ if next.previous.0 == 0 && index < floor => return Err(too_old()),
            Before::Row(row) => Some(row.clone()),
            Before::Absent => None,
            Before::Purged => {
                return Err(HistoryError::Purged {
                    key: found.key.into(),
                });
            }
        };
        is_proven = true;
        changed.insert(found.key, row);
    }
    is_proven |= kv
        .get(&target.key)
        .is_some_and(|row| row.modify_index <= index);
    // A key that was deleted since may have left the history altogether.
    if index < floor && (target.is_prefix || !is_proven) {
        return Err(too_old());
    }
    Ok(changed)
}

/// The index after which the history knows of every changed key of a target.
fn floor_of(history: &HistoryTables, target: &KeyOrPrefix) -> Index {
    let rules = history.groups.iter().map(|group| &group.rule);
    let below = rules.filter(|rule| target.has(&rule.prefix.0) && rule.limits.changes > 0);

    let gaps = history
        .gaps
        .iter()
        .filter(|(prefix, _)| target.overlaps(prefix))
        .map(|(_, floor)| *floor);
    below
        .map(|rule| rule.floor)
        .chain(gaps)
        .fold(history.rule_of(&target.key.0).floor, Index::max)
}
