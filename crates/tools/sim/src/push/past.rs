//! The rules for answers about the past: they are exact, and they are refused only if a limit may
//! have dropped a change. The model drops nothing itself.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use tribune_state::cluster_settings::SystemCommand;
use tribune_state::history::{HistoryCommand, KeyDiff, KeyOrPrefix, Limits};
use tribune_state::kv::KvRow;
use tribune_state::{Command, Index, Key, query};

use super::log::Log;
use super::model::{Values, place, value_of, values_of};
use crate::violation::{RuleResult, Violation, hold};

/// So many changes of a key are kept, however quickly they came.
const QUICK_KEPT: usize = 5;

/// When each key has changed, and the limits.
#[derive(Default)]
pub struct Past {
    changes: BTreeMap<Key, Vec<Index>>,
    /// The time of each entry, from the first.
    times_ms: Vec<u64>,
    /// Empty until the history begins.
    limits: BTreeMap<Key, Limits>,
    /// The last entry that has set a limit or purged values.
    limited_at: Index,
}

impl Past {
    pub fn begin_entry(&mut self, wall_ms: u64, command: &Command) {
        self.times_ms.push(wall_ms);
        match command {
            Command::System(SystemCommand::Level(_))
            | Command::History(HistoryCommand::Purge(_)) => {}
            Command::History(HistoryCommand::Limit(prefix, limits)) => {
                self.limits.remove(prefix);
                self.limits
                    .extend(limits.map(|limits| (prefix.clone(), limits)));
            }
            _ => return,
        }
        self.limits.entry(Key::default()).or_default();
        self.limited_at = Index(self.times_ms.len() as u64);
    }

    pub fn add_change(&mut self, key: &Key, index: Index) {
        self.changes.entry(key.clone()).or_default().push(index);
    }

    /// The keys of a target that have ever existed.
    pub fn keys<'a>(&'a self, target: &'a KeyOrPrefix) -> impl Iterator<Item = &'a Key> {
        self.changes.keys().filter(|key| target.has(&key.0))
    }

    pub fn last_change(&self, key: &Key) -> Index {
        self.changes[key].last().copied().unwrap_or_default()
    }

    pub fn before_last(&self, target: &KeyOrPrefix) -> Option<Index> {
        let keys = self.keys(target).filter(|key| self.has_history(key));
        keys.map(|key| Index(self.last_change(key).0 - 1)).max()
    }

    fn changes_max(&self, key: &Key) -> usize {
        let found = self
            .limits
            .iter()
            .rfind(|(prefix, _)| key.0.starts_with(&prefix.0));
        found.map_or(0, |(_, limits)| limits.changes as usize)
    }

    pub fn has_history(&self, key: &Key) -> bool {
        self.changes_max(key) > 0
    }

    /// True if no limit can have dropped a change after this index.
    pub fn must_answer(&self, target: &KeyOrPrefix, index: Index) -> bool {
        let later_ms = &self.times_ms[place(index)..];
        let age_ms = later_ms
            .first()
            .zip(later_ms.last())
            .map_or(0, |(first, last)| last - first);
        let is_wide = |it: &Limits| it.age_ms >= age_ms && it.bytes >= Limits::default().bytes;
        let has_few = |key: &Key| {
            let later = self.changes[key]
                .iter()
                .rev()
                .take_while(|change| **change > index);
            later.count() <= self.changes_max(key).min(QUICK_KEPT)
        };
        index >= self.limited_at
            && self.has_history(&target.key)
            && self.limits.values().all(is_wide)
            && self
                .keys(target)
                .filter(|key| self.has_history(key))
                .all(has_few)
    }
}

/// Checks the keys at an index. False if the answer is refused.
pub fn check_at(log: &Log, target: &KeyOrPrefix, index: Index) -> Result<bool, Violation> {
    let answer = log.read(query::kv_at(target.clone(), index))?;
    let past = &log.model.past;
    let mut truth = log.model.values(target, index);
    // Of the keys without history, the answer has those that are unchanged.
    truth.retain(|key, _| past.has_history(key) || past.last_change(key) <= index);
    let answer = answer.map(|rows| values_of(&rows));
    judge(
        &answer,
        &truth,
        past.must_answer(target, index),
        &(target, index),
    )?;
    Ok(answer.is_ok())
}

/// Checks the difference between two indexes. False if the answer is refused.
pub fn check_diff(
    log: &Log,
    target: &KeyOrPrefix,
    (from, to): (Option<Index>, Option<Index>),
) -> Result<bool, Violation> {
    let answer = log.read(query::kv_diff(target.clone(), from, to))?;
    let model = &log.model;
    let pair = |KeyDiff { key, before, after }| {
        (
            key,
            [before, after].map(|row: Option<Arc<KvRow>>| row.map(|row| value_of(&row))),
        )
    };
    let answer = answer.map(|found| found.into_iter().map(pair).collect::<Vec<_>>());
    let Some(from) = from.or(model.past.before_last(target)) else {
        return hold("exact past", answer.is_err(), || format!("{answer:?}")).map(|()| false);
    };
    let to = to.unwrap_or(model.newest());
    let sides: [Values; 2] = [from, to].map(|index| model.values(target, index));
    let keys = model
        .past
        .keys(target)
        .filter(|key| model.past.has_history(key));
    let truth = keys.map(|key| (key.clone(), sides.each_ref().map(|it| it.get(key).copied())));
    let truth: Vec<_> = truth
        .filter(|(_, [before, after])| before != after)
        .collect();
    judge(
        &answer,
        &truth,
        model.past.must_answer(target, from.min(to)),
        &(target, from, to),
    )?;
    Ok(answer.is_ok())
}

fn judge<T: PartialEq + Debug>(
    answer: &Result<T, String>,
    truth: &T,
    must_answer: bool,
    asked: &dyn Debug,
) -> RuleResult {
    let what = || format!("{asked:?}: {answer:?} for {truth:?}");
    match answer {
        Ok(answer) => hold("exact past", answer == truth, what),
        Err(_) => hold("refusal", !must_answer, what),
    }
}
