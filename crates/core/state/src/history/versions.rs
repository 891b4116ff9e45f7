//! Lists the versions of keys, the newest first.

use std::cmp::Reverse;
use std::sync::Arc;

use tribune_ordering::Order;
use tribune_sorted::SortedMap;

use super::group::KeyHistory;
use super::point_in_time::Visible;
use super::query::Version;
use super::rows::{Before, Change, KeyOrPrefix};
use crate::feed::{FeedJournal, FeedTopic, Position, Row};
use crate::ids::{Index, Key};
use crate::store::Tables;

/// The version limit for one response, enough for the largest push.
pub const VERSIONS_MAX: usize = tribune_api::push::PUSH_KEYS_MAX;
/// A list of versions ends when its values have so many bytes.
const VALUES_BYTES_MAX: usize = 16 << 20;

/// At most `limit` versions with an index between `after` and `before`.
pub(super) struct Search<'a> {
    pub tables: &'a Tables,
    pub target: &'a KeyOrPrefix,
    pub after: Index,
    pub before: Index,
    pub limit: usize,
    pub is_visible: Visible<'a>,
}

impl<'a> Search<'a> {
    /// `now` is the index of the state.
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
        let mut versions: Vec<_> = keys.iter().flat_map(|it| versions_of(tables, it)).collect();
        if !target.is_prefix && keys.is_empty() {
            versions.extend(tables.kv.get(&target.key).map(|row| {
                let key = target.key.clone();
                let value = Before::Row(row.clone());
                Version {
                    key,
                    index: row.modify_index,
                    made: None,
                    value,
                }
            }));
        }
        versions.retain(|version| after < version.index && version.index < before);
        versions.order_by(|a, b| (b.index, &a.key).cmp(&(a.index, &b.key)));
        versions.truncate(limit);
        let mut bytes = 0;
        versions.retain_mut(|version| {
            if let Before::Row(row) = &mut version.value {
                if !has_values {
                    *row = Arc::new(row.without_value());
                }
                bytes += row.value().len();
            }
            bytes <= VALUES_BYTES_MAX
        });
        versions
    }

    /// Finds the keys in the feed's journal, without a scan; none if that has too few.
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
            if let Some(Row::Key(row)) = change.after.as_ref().or(change.before.as_ref())
                && self.target.has(row.key())
                && (self.is_visible)(row.key())
                && let Some(history) = self
                    .tables
                    .history
                    .get(row.key(), self.tables.kv.find(row.key()))
                && history
                    .changes
                    .last()
                    .is_some_and(|last| last.index == change.index)
            {
                found.insert(history.key, history);
                oldest = change.index;
            }
        }
        journal
            .reaches(position, now)
            .then(|| found.into_values().collect())
    }

    /// Only the keys with the newest changes can have the newest versions.
    fn newest_keys(&self) -> Vec<KeyHistory<'a>> {
        let Search {
            tables,
            target,
            before,
            limit,
            is_visible,
            ..
        } = *self;
        let newest = |found: &KeyHistory<'_>| {
            let earlier = found
                .changes
                .iter()
                .rev()
                .find(|change| change.index < before);
            let first = found
                .changes
                .first()
                .and_then(replaced)
                .map(|(index, _)| index);
            earlier
                .map(|change| change.index)
                .or(first.filter(|index| *index < before))
        };
        let keys = tables
            .history
            .of(&tables.kv, target)
            .filter(|found| is_visible(found.key));
        let mut keys: Vec<_> = keys.map(|found| (Reverse(newest(&found)), found)).collect();
        if keys.len() > limit {
            keys.select_nth_unstable_by(limit, |a, b| (a.0, &a.1.key).cmp(&(b.0, &b.1.key)));
        }
        keys.into_iter()
            .take(limit)
            .map(|(_, found)| found)
            .collect()
    }
}

/// The index and the value of the version that a change has replaced, if it was one.
fn replaced(change: &Change) -> Option<(Index, Before)> {
    let index = match &change.before {
        _ if change.previous.0 > 0 => change.previous,
        Before::Row(row) => row.modify_index,
        Before::Absent | Before::Purged => return None,
    };
    Some((index, change.before.clone()))
}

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
            value: Before::Purged,
        });
    }
    versions
        .last_mut()
        .into_iter()
        .for_each(|it| it.value = tables.kv.get(&key).cloned().into());
    versions
}
