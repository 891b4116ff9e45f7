//! Queries of the history, and dry runs. None of them waits for a change.

use std::cmp::Reverse;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::past;
use super::rows::{Authorship, Before, Change, Rule, Target};
use super::tables::KeyHistory;
use crate::acl::{Resource, RowFilter};
use crate::ids::{Index, Key};
use crate::kv::{self, KvCommand, KvRow};
use crate::outcome::Outcome;
use crate::store::{Tables, Writer};

/// The most versions of one answer: those of the largest push.
pub const VERSIONS_MAX: usize = tribune_api::push::PUSH_KEYS_MAX;
/// A list of versions ends when its values have so many bytes.
const VALUES_BYTES_MAX: usize = 16 << 20;

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum HistoryQuery {
    /// At most `limit` versions with an index below `before`, the newest first.
    Versions { target: Target, before: Index, limit: usize, has_values: bool },
    /// The rows at an index.
    At(Target, Index),
    /// What differs between two indexes. Without the first: before the last change. Without the
    /// second: now.
    Diff { target: Target, from: Option<Index>, to: Option<Index> },
    /// The limits.
    Rules,
    /// What a write would change.
    DryRun(KvCommand),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum HistoryBody {
    Versions(Vec<Version>),
    /// The error says why the history cannot answer.
    Rows(Result<Vec<Arc<KvRow>>, String>),
    /// For a dry run, the error says why the write would not happen.
    Diff(Result<Vec<KeyDiff>, String>),
    /// With the bytes in use.
    Rules(Vec<(Rule, u64)>),
}

/// A key from one change to the next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Version {
    pub key: Key,
    pub index: Index,
    /// The time and the author; none if only the value is known.
    pub made: Option<(u64, Arc<Authorship>)>,
    /// `Purged` also stands for a value that has left the history.
    pub value: Before,
}

/// None stands for an absent key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDiff {
    pub key: Key,
    pub before: Option<Arc<KvRow>>,
    pub after: Option<Arc<KvRow>>,
}

/// `now` is the index of the state.
pub(crate) fn answer(
    tables: &Tables,
    now: Index,
    query: &HistoryQuery,
    filter: &RowFilter<'_>,
) -> HistoryBody {
    // An error may name a key.
    let refused = |target: &Target, why: String| match filter.shows_all_of(target) {
        true => why,
        false => format!("the history of {:?} is incomplete", target.key.to_string()),
    };
    let past = |index: Index| match index > now {
        true => Err(format!("index {} is in the future: the newest is {}", index.0, now.0)),
        false => Ok(index),
    };
    match query {
        HistoryQuery::Versions { target, before, limit, has_values } => {
            let mut versions = newest_versions(tables, target, (*before, *limit), filter);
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
            HistoryBody::Versions(versions)
        }
        HistoryQuery::At(target, index) => HistoryBody::Rows(past(*index).and_then(|index| {
            let mut rows =
                past::rows_at(tables, target, index).map_err(|it| refused(target, it))?;
            rows.retain(|row| filter.shows(Resource::Key, row.key()));
            Ok(rows)
        })),
        HistoryQuery::Diff { target, from, to } => {
            let from = from.map_or_else(|| past::before_last(tables, target), past);
            HistoryBody::Diff(from.and_then(|from| {
                let found = past::diff(tables, target, (from, to.map(past).transpose()?));
                let mut found = found.map_err(|why| refused(target, why))?;
                found.retain(|difference| filter.shows(Resource::Key, &difference.key));
                Ok(found)
            }))
        }
        HistoryQuery::Rules => {
            let groups = tables.history.groups.iter();
            let used = |rule: &Rule, bytes| match rule.prefix.is_empty() {
                true => tables.history.bytes(),
                false => bytes,
            };
            let rules = groups.map(|group| (group.rule.clone(), used(&group.rule, group.bytes)));
            HistoryBody::Rules(rules.collect())
        }
        HistoryQuery::DryRun(command) => HistoryBody::Diff(dry_run(tables, now, command)),
    }
}

fn newest_versions(
    tables: &Tables,
    target: &Target,
    (before, limit): (Index, usize),
    filter: &RowFilter<'_>,
) -> Vec<Version> {
    let (history, limit) = (&tables.history, limit.min(VERSIONS_MAX));
    // Only the keys with the newest changes can have the newest versions.
    let newest = |found: &KeyHistory| {
        let earlier = found.changes.iter().rev().find(|change| change.index < before);
        let first = found.changes.first().and_then(replaced).map(|(index, _)| index);
        earlier.map(|change| change.index).or(first.filter(|index| *index < before))
    };
    let keys = history.of(target).filter(|found| filter.shows(Resource::Key, &found.key));
    let mut keys: Vec<_> = keys.map(|found| (Reverse(newest(found)), found)).collect();
    if keys.len() > limit {
        keys.select_nth_unstable_by(limit, |a, b| (a.0, &a.1.key).cmp(&(b.0, &b.1.key)));
        keys.truncate(limit);
    }
    let mut versions: Vec<_> = keys.iter().flat_map(|(_, it)| versions_of(tables, it)).collect();
    if !target.is_prefix && keys.is_empty() {
        versions.extend(tables.kv.get(&target.key).map(|row| {
            let (key, value) = (target.key.clone(), Before::Row(row.clone()));
            Version { key, index: row.modify_index, made: None, value }
        }));
    }
    versions.retain(|version| version.index < before);
    versions.sort_by(|a, b| (b.index, &a.key).cmp(&(a.index, &b.key)));
    versions.truncate(limit);
    versions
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

fn versions_of(tables: &Tables, history: &KeyHistory) -> Vec<Version> {
    let (key, mut versions) = (Key::from(&*history.key), Vec::<Version>::new());
    for change in &history.changes {
        match (versions.last_mut(), replaced(change)) {
            (Some(last), Some((index, value))) if last.index == index => last.value = value,
            (_, Some((index, value))) => {
                versions.push(Version { key: key.clone(), index, made: None, value });
            }
            (_, None) => {}
        }
        let (index, made) = (change.index, Some((change.wall_ms, change.by.clone())));
        versions.push(Version { key: key.clone(), index, made, value: Before::Purged });
    }
    versions.last_mut().into_iter().for_each(|it| it.value = tables.kv.get(&key).cloned().into());
    versions
}

fn dry_run(tables: &Tables, now: Index, command: &KvCommand) -> Result<Vec<KeyDiff>, String> {
    let row = tables.kv.get(command.key());
    let mut copy = tables.clone();
    let mut writer = Writer::new(&mut copy, Index(now.0 + 1));
    match (kv::apply(&mut writer, command), command) {
        (Outcome::Refused(why), _) => return Err(why.to_string()),
        (Outcome::Flag(false), KvCommand::Lock(..)) => {
            return Err("another session holds the lock".to_owned());
        }
        (Outcome::Flag(false), KvCommand::Unlock(..)) => {
            return Err("the session does not hold the lock".to_owned());
        }
        (Outcome::Flag(false), _) => {
            let index = row.map_or(0, |row| row.modify_index.0);
            return Err(format!("cas does not match: the index of the key is {index}"));
        }
        _ => {}
    }
    let changes = writer.keys.into_iter().filter_map(|(before, after)| {
        Some(KeyDiff { key: before.as_ref().or(after.as_ref())?.key_owned(), before, after })
    });
    Ok(changes.collect())
}
