//! Lists the versions of keys, the newest first.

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

/// A search for at most `limit` versions whose index is between `after` and `before`, exclusive.
pub(super) struct Search<'a> {
    pub tables: &'a Tables,
    pub target: &'a KeyOrPrefix,
    pub after: Index,
    pub before: Index,
    pub limit: usize,
    pub is_visible: Visible<'a>,
}

impl<'a> Search<'a> {
    /// Returns the matching versions, newest first. `now` is the index of the present state.
    pub fn versions(&self, journal: &FeedJournal, now: Index, has_values: bool) -> Vec<Version> {
        let Search {
            tables,
            target,
            after,
            before,
            limit,
            ..
        } = *self;
        let keys = self
            .recent_keys(journal, now)
            .unwrap_or_else(|| self.newest_keys());
        let mut versions: Vec<_> = keys
            .iter()
            .flat_map(|history| versions_of(tables, history))
            .collect();
        // A single key without a history still has its present version.
        if !target.is_prefix
            && keys.is_empty()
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
        versions.order_by(|a, b| (b.index, &a.key).cmp(&(a.index, &b.key)));
        versions.truncate(limit);

        let mut bytes = 0;
        versions.retain_mut(|version| {
            if let PreviousState::Row(row) = &mut version.value {
                if !has_values {
                    *row = Arc::new(row.without_value());
                }
                bytes += row.value().len();
            }
            bytes <= VALUES_BYTES_MAX
        });
        versions
    }

    /// Finds the recently changed keys in `journal`, the server's buffer of its latest changes,
    /// which avoids scanning the history of every key.
    ///
    /// Returns `None` if the buffer does not reach back far enough. It also returns `None` unless
    /// the search is for the newest versions under a prefix, and either covers all keys or sets
    /// `after`.
    fn recent_keys(&self, journal: &FeedJournal, now: Index) -> Option<Vec<KeyHistory<'a>>> {
        let is_worthwhile = self.target.key.is_empty() || self.after.0 > 0;
        if !is_worthwhile || !self.target.is_prefix || self.before <= now {
            return None;
        }

        let position = Position::at(self.after);
        let mut found = SortedMap::new();
        let mut oldest = now;
        for change in journal.after(position, &[FeedTopic::Prefix(self.target.key.clone())]) {
            if found.len() >= self.limit && change.index < oldest {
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
            let is_last_change = history
                .changes
                .last()
                .is_some_and(|last| last.index == change.index);
            if is_last_change {
                found.insert(history.key, history);
                oldest = change.index;
            }
        }

        if !journal.reaches(position, now) {
            return None;
        }
        Some(found.into_values().collect())
    }

    /// Scans the history for the `limit` keys with the newest changes, since only those can have
    /// the newest versions.
    fn newest_keys(&self) -> Vec<KeyHistory<'a>> {
        let Search {
            tables,
            target,
            before,
            limit,
            is_visible,
            ..
        } = *self;
        let keys = tables
            .history
            .of(&tables.kv, target)
            .filter(|found| is_visible(found.key));
        let mut keys: Vec<_> = keys
            .map(|found| (Reverse(newest_version_before(&found, before)), found))
            .collect();
        if keys.len() > limit {
            keys.select_nth_unstable_by(limit, |a, b| (a.0, &a.1.key).cmp(&(b.0, &b.1.key)));
        }
        keys.into_iter()
            .take(limit)
            .map(|(_, found)| found)
            .collect()
    }
}

/// Returns the index of the key's newest version below `before`. Each change also describes the
/// version that it replaced, so the result can be older than the oldest recorded change.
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
    let index = if change.previous.0 > 0 {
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
            (Some(last), Some((index, value))) if last.index == index => last.value = value,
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
        let index = change.index;
        let made = Some((change.wall_ms, change.by.clone()));
        versions.push(Version {
            key: key.clone(),
            index,
            made,
            value: PreviousState::Purged,
        });
    }
    if let Some(last) = versions.last_mut() {
        last.value = tables.kv.get(&key).cloned().into();
    }
    versions
}
