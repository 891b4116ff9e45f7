//! Lists the versions of keys, the newest first.
//!
//! A search first picks the keys that can have the newest versions: from the journal of recent
//! changes if possible, and otherwise by scanning the history. It then rebuilds their versions from
//! the recorded changes. A change stores the value that it replaced, not the one that it wrote.
//! A version reuses the type `PreviousState` for its value, even if that is the current value.

use std::cmp::Reverse;
use std::sync::Arc;

use tribune_ordering::Order;
use tribune_sorted::SortedMap;

use super::group::KeyHistory;
use super::point_in_time::Visible;
use super::query::Version;
use super::rows::{Change, KeyOrPrefix, PreviousState};
use crate::feed::{FeedJournal, FeedTopic, Position, Row};
use crate::ids::{Index, Key};
use crate::store::Tables;

/// The maximum number of key versions in one response. It is large enough to list all keys of the
/// largest bulk write.
pub const VERSIONS_MAX: usize = tribune_api::push::PUSH_KEYS_MAX;
/// A list of versions is cut off before the total size of its values exceeds this limit.
const VALUES_BYTES_MAX: usize = 16 << 20;
/// The placeholder for a version whose value has not been found yet. Each recorded change stores
/// the value that it overwrote, so a version's value comes from the key's next change, or else from
/// its current row. If the history has dropped that next change, the placeholder remains, and the
/// value is reported as unavailable.
const VALUE_UNKNOWN: PreviousState = PreviousState::Purged;

/// A search for at most `limit` versions whose index is between `after` and `before`, exclusive.
pub(super) struct Search<'a> {
    pub tables: &'a Tables,
    pub target: &'a KeyOrPrefix,
    /// Only key versions with an index greater than this are returned. Use 0 for no restriction.
    pub after: Index,
    /// Only key versions with an index less than this are returned.
    pub before: Index,
    pub limit: usize,
    pub is_visible: Visible<'a>,
}

impl<'a> Search<'a> {
    /// Returns the matching versions, newest first. `now` is the index of the present state.
    pub fn versions(&self, journal: &FeedJournal, now: Index, wants_values: bool) -> Vec<Version> {
        let Search {
            tables,
            target,
            after,
            before,
            limit,
            ..
        } = *self;
        let histories = self
            .recent_keys(journal, now)
            .unwrap_or_else(|| self.newest_keys());
        let mut versions: Vec<_> = histories
            .iter()
            .flat_map(|history| versions_of(tables, history))
            .collect();
        // A single key without recorded changes has its current value as its only version. No ACL
        // check is needed, because `may_ask_history` has already refused a caller that may not read
        // the key.
        if !target.is_prefix
            && histories.is_empty()
            && let Some(row) = tables.kv.get(&target.key)
        {
            versions.push(Version {
                key: target.key.clone(),
                index: row.modify_index,
                made: None,
                value: PreviousState::Row(row.clone()),
            });
        }

        versions.retain(|version| after < version.index && version.index < before);
        versions.order_by(|a, b| b.index.cmp(&a.index).then_with(|| a.key.cmp(&b.key)));
        versions.truncate(limit);
        limit_values(&mut versions, wants_values);
        versions
    }

    /// Finds the recently changed keys in the journal, which avoids scanning the history of every
    /// key. Returns `None` if the journal does not reach back far enough, or is unlikely to save
    /// work.
    fn recent_keys(&self, journal: &FeedJournal, now: Index) -> Option<Vec<KeyHistory<'a>>> {
        let covers_all_keys = self.target.key.is_empty();
        let has_lower_bound = self.after > Index(0);
        // The journal buffers only the most recent changes, so it suits a search that need not look
        // far back. A search of all keys soon finds `limit` versions, and a search with a lower
        // bound stops at `self.after`. A search for a single key is fast without the journal.
        let is_worthwhile = self.target.is_prefix && (covers_all_keys || has_lower_bound);
        let includes_newest = now < self.before;
        if !is_worthwhile || !includes_newest {
            return None;
        }

        let position = Position::at(self.after);
        let mut found = SortedMap::new();
        let mut oldest_found = now;
        // The journal yields the newest change first.
        for change in journal.after(position, &[FeedTopic::Prefix(self.target.key.clone())]) {
            // Each key in `found` has a version at `oldest_found` or later, so with `limit` keys no
            // older change can be in the result. A change at exactly that index can, because ties
            // are broken by key name.
            if found.len() >= self.limit && change.index < oldest_found {
                // We have found enough keys, and the remaining changes are too old to be in the
                // result.
                return Some(found.into_values().collect());
            }
            let Some(Row::Key(row)) = change.after.as_ref().or(change.before.as_ref()) else {
                continue;
            };
            let key = row.key();
            if !self.target.has(key) || !(self.is_visible)(key) {
                continue;
            }
            let Some(history) = self.tables.history.get(key, self.tables.kv.find(key)) else {
                continue;
            };
            // Add a key only at the newest change in its history. The journal also lists writes
            // that left the value as it was, and those create no version.
            let is_newest_version = history
                .changes
                .last()
                .is_some_and(|last| last.index == change.index);
            if is_newest_version {
                found.insert(history.key, history);
                oldest_found = change.index;
            }
        }

        if !journal.reaches(position, now) {
            return None;
        }
        Some(found.into_values().collect())
    }

    /// Scans the history for the `limit` most recently changed keys. Each of them has at least one
    /// version, so no other key can be among the newest `limit` versions.
    fn newest_keys(&self) -> Vec<KeyHistory<'a>> {
        let Search {
            tables,
            target,
            before,
            limit,
            is_visible,
            ..
        } = *self;
        let visible = tables
            .history
            .of(&tables.kv, target)
            .filter(|history| is_visible(history.key));
        // The key with the newest version ranks first, and keys without a version rank last.
        let mut ranked: Vec<_> = visible
            .map(|history| (Reverse(newest_version_before(&history, before)), history))
            .collect();
        if ranked.len() > limit {
            ranked.select_nth_unstable_by(limit, |(a_rank, a), (b_rank, b)| {
                a_rank.cmp(b_rank).then_with(|| a.key.cmp(b.key))
            });
        }
        ranked
            .into_iter()
            .take(limit)
            .map(|(_, history)| history)
            .collect()
    }
}

/// If `wants_values` is true, truncates `versions` so that their values total at most
/// `VALUES_BYTES_MAX` bytes. If it is false, keeps all versions but removes their values.
fn limit_values(versions: &mut Vec<Version>, wants_values: bool) {
    let mut total_bytes = 0;
    versions.retain_mut(|version| {
        if let PreviousState::Row(row) = &mut version.value {
            if !wants_values {
                *row = Arc::new(row.without_value());
            }
            total_bytes += row.value().len();
        }
        total_bytes <= VALUES_BYTES_MAX
    });
}

/// Returns the index of the key's newest version that is older than the index `before`.
///
/// This is normally the index of a recorded change. If all recorded changes are too new, the
/// function tries the version that the oldest of them overwrote.
fn newest_version_before(history: &KeyHistory<'_>, before: Index) -> Option<Index> {
    if let Some(change) = history.changes.iter().rfind(|change| change.index < before) {
        return Some(change.index);
    }
    let (index, _) = replaced(history.changes.first()?)?;
    if index < before { Some(index) } else { None }
}

/// Returns the index and the value of the version that `change` has replaced, or `None` if no
/// earlier version is known.
fn replaced(change: &Change) -> Option<(Index, PreviousState)> {
    // Find the index of the version that `change` has replaced. Prefer `change.previous`, the index
    // of the key's preceding change, which is available even if that change was a deletion. If it
    // is unknown (0), use the modify index of the row that `change` overwrote.
    let knows_previous_change = change.previous > Index(0);
    let index = if knows_previous_change {
        change.previous
    } else if let PreviousState::Row(row) = &change.before {
        row.modify_index
    } else {
        return None;
    };
    Some((index, change.before.clone()))
}

/// Returns all known versions of a key, oldest first. A change stores the value that it replaced,
/// so each version gets its value from the next change, and the last one from the present row.
fn versions_of(tables: &Tables, history: &KeyHistory<'_>) -> Vec<Version> {
    let key = Key::from(history.key);
    let mut versions = Vec::<Version>::new();
    for change in history.changes.iter() {
        match (versions.last_mut(), replaced(change)) {
            // This change has replaced the version that was listed last, and so reveals its value.
            (Some(last), Some((index, value))) if last.index == index => last.value = value,
            // The history has no record of the write that stored the replaced value, so list that
            // version without a time or an author.
            (_, Some((index, value))) => {
                versions.push(Version {
                    key: key.clone(),
                    index,
                    made: None,
                    value,
                });
            }
            (_, None) => {}
        }
        let time_and_author = (change.wall_ms, change.by.clone());
        versions.push(Version {
            key: key.clone(),
            index: change.index,
            made: Some(time_and_author),
            value: VALUE_UNKNOWN,
        });
    }
    if let Some(last) = versions.last_mut() {
        last.value = tables.kv.get(&key).cloned().into();
    }
    versions
}
