//! Reads the history of keys, and writes notes about what a diff does not show:
//! - The last change was an undo. Another `kv undo` would only revert it, although the user
//!   probably wants an older state. `undo_note` suggests an index for that.
//! - The history has dropped the middle of a *burst*: many changes to a key in quick succession.
//!
//! An index can name a *change*, or a *state*: the keys as of that index, with all changes up to
//! it. Versions are listed newest first. A version has no `time` if the history has dropped the
//! change that wrote it, and is `missing` if its value is gone.
//!
//! Invariant: a request that is made only for a note never makes a command fail.

use std::collections::HashMap;

use tribune_api::history::{KeyDiff, KeyVersion};
use tribune_api::messages::{UNDO_REASON, UNDO_TO_INDEX_REASON};
use tribune_cli_base::Failure;

use crate::requests::{KV, Params, Requests};

/// When a key changes many times in quick succession (a burst), the history keeps the first change
/// and this many of the last ones. It drops those in between.
const BURST_KEPT: usize = 5;
/// How many of the newest history entries are searched for gaps and for an earlier `kv undo`.
const RECENT_MAX: usize = 100;
/// If the last change to a key or prefix was itself an undo, the CLI suggests an older index to
/// pass to `kv undo -index`. It looks back through at most this many changes to find one.
const STEPS_BACK_MAX: usize = 16;

/// Returns the index at which the keys are as they were just before the change at `change_index`.
fn state_before(change_index: u64) -> u64 {
    change_index - 1
}

/// True if the history has dropped the change that wrote `version`. Such a version is listed only
/// because the record of the next change includes the value that it overwrote.
fn is_dropped(version: &KeyVersion) -> bool {
    version.time.is_none()
}

/// The history of a key or a prefix.
pub(crate) struct KeyHistory<'a> {
    pub requests: &'a Requests,
    pub key: &'a str,
    /// Extra query parameters for each request: `recurse` if `key` is to be treated as a prefix.
    pub target_params: &'a Params,
}

impl KeyHistory<'_> {
    /// Returns the newest entries in the history of the key or prefix, without their values, and
    /// the index of the response.
    pub fn recent(&self) -> Result<(Vec<KeyVersion>, u64), Failure> {
        self.versions(vec![
            ("limit", RECENT_MAX.to_string()),
            ("values", "false".to_owned()),
        ])
    }

    /// Returns how the key, or the keys below the prefix, have changed since `index`. If `index` is
    /// `None`, returns only what the last write changed. `extra_params` has additional query
    /// parameters.
    pub fn diff(&self, index: Option<&str>, extra_params: Params) -> Result<Vec<KeyDiff>, Failure> {
        let from = vec![("diff", index.unwrap_or_default().to_owned())];
        self.requests.get(
            (KV, self.key),
            &[self.target_params.clone(), from, extra_params].concat(),
        )
    }

    /// Returns a warning if the last change was itself made by `kv undo`, or looks as if it was.
    /// Undoing it would bring back the values that were just reverted, instead of going further
    /// back.
    pub fn undo_note(&self, versions: &[KeyVersion]) -> Option<String> {
        let last = versions.first()?;
        let (what, restored_state) = if let Some(index) = index_in_undo_reason(&last.reason) {
            ("was an undo", Some(index))
        } else if last.reason == UNDO_REASON {
            ("was an undo", self.state_restored_by_plain_undo(last.index))
        } else if last.reason.is_empty() {
            // `kv undo` always records a reason, so a change without one is not an undo.
            return None;
        } else {
            // The last change has another reason than the default text of `kv undo`. It may still
            // be an undo that was run with `-reason`. Test whether a key that the change wrote went
            // back to an earlier value. A deleted key would not do: every key was absent once, so a
            // deletion would always look like an undo.
            let written = versions
                .iter()
                .take_while(|version| version.index == last.index)
                .find(|version| !version.deleted)?;
            let state = self.find_restored_state(&written.key)?;
            ("restored earlier values, as an undo does", Some(state))
        };
        let suggested_index =
            restored_state.and_then(|state| self.unseen_older_state(state, last.index));
        let advice = match suggested_index {
            Some(index) => format!("pass -index={index}, or another index from"),
            None => "pass -index with an index from".to_owned(),
        };
        Some(format!(
            "Warning: the last change {what}. This reverts that undo, and brings back what it \
             replaced.\nTo go further back instead, {advice} `tribune kv history`."
        ))
    }

    /// Returns the state that a `kv undo` without `-index` has restored. With changes at 10 and 20,
    /// an undo at 30 has reverted the change at 20, and so has restored the state 19.
    fn state_restored_by_plain_undo(&self, undo_index: u64) -> Option<u64> {
        self.previous_state(state_before(undo_index))
    }

    /// Finds a state to suggest for `kv undo -index`, older than the `restored_state` to which the
    /// undo at `undo_index` has already returned. It skips states with the same values as just
    /// before or just after that undo, because the user has seen those.
    fn unseen_older_state(&self, restored_state: u64, undo_index: u64) -> Option<u64> {
        let differs = |from: u64, to: u64| {
            let changes = self.diff(Some(&from.to_string()), vec![("to", to.to_string())]);
            // `changes` is the diff of the keys between the indexes `from` and `to`. If it cannot
            // be read, assume that the values differ, so that the user still gets a suggestion for
            // `kv undo -index`.
            changes.map_or(true, |changes| !changes.is_empty())
        };
        let before_undo = state_before(undo_index);
        let step_back = |state: &u64| self.previous_state(*state);
        std::iter::successors(self.previous_state(restored_state), step_back)
            .take(STEPS_BACK_MAX)
            .find(|state| differs(*state, before_undo) && differs(*state, undo_index))
    }

    /// Finds the newest change to the keys at or before the index `state`, and returns the index
    /// just before that change. Returns `None` if the history no longer has the change.
    fn previous_state(&self, state: u64) -> Option<u64> {
        // The parameter `before` is exclusive, but a change at `state` itself must be found too.
        let before = state.saturating_add(1).to_string();
        let (found, _) = self
            .versions(vec![("limit", "1".to_owned()), ("before", before)])
            .ok()?;
        found
            .first()
            .filter(|change| !is_dropped(change))
            .map(|change| state_before(change.index))
    }

    /// Returns the index of the earlier state into which the newest change has put all keys back,
    /// as an undo does. Returns `None` if there is no such state, or if the history cannot be read.
    ///
    /// `key` must be one of the keys that the newest change wrote. Its history provides the
    /// candidate: the last time that it had its current value.
    fn find_restored_state(&self, key: &str) -> Option<u64> {
        let only_this_key = vec![("recurse", "false".to_owned())];
        let key_history = KeyHistory {
            requests: self.requests,
            key,
            target_params: &only_this_key,
        };
        let (versions, _) = key_history.versions(Vec::new()).ok()?;
        let current = versions.first()?;
        let is_same = |old: &KeyVersion| {
            !old.missing
                && old.deleted == current.deleted
                && old.flags == current.flags
                && old.value == current.value
        };
        // Find the index to which an undo may have returned. Look for an older version of `key`
        // with the current value, and take the index just before that version was overwritten. The
        // diff below then checks that all keys are the same now as at that index.
        let mut newer_and_older = versions.iter().zip(versions.iter().skip(1));
        let (overwrite, _) = newer_and_older.find(|(_, older)| is_same(older))?;
        let state = state_before(overwrite.index);
        let differences = self.diff(Some(&state.to_string()), Vec::new()).ok()?;
        differences.is_empty().then_some(state)
    }

    /// Reads the history, newest first. Also returns the index of the response.
    fn versions(&self, extra_params: Params) -> Result<(Vec<KeyVersion>, u64), Failure> {
        let query = [
            self.target_params.clone(),
            vec![("history", String::new())],
            extra_params,
        ]
        .concat();
        self.requests.get_with_index((KV, self.key), &query)
    }
}

/// Returns `N` if `reason` is the text that `kv undo -index=N` records by default.
fn index_in_undo_reason(reason: &str) -> Option<u64> {
    reason.strip_prefix(UNDO_TO_INDEX_REASON)?.parse().ok()
}

/// When a key changes many times in quick succession (a burst), the history drops the middle
/// changes. The last dropped change still appears in `versions`, without a time, as the value that
/// the next change overwrote. If `version` is such an entry, this returns the first change of its
/// burst.
pub(super) fn burst_start<'a>(
    versions: &'a [KeyVersion],
    version: &KeyVersion,
) -> Option<&'a KeyVersion> {
    if !is_dropped(version) {
        return None;
    }
    versions
        .iter()
        .find(|other| other.index < version.index && other.key == version.key)
}

/// Returns a warning for each place where a diff of keys covers writes that the history has
/// dropped. The history drops the middle of a rapid series of writes to one key.
///
/// `from` is the index at which the diff starts, or `None` if the diff shows only the newest write.
pub(crate) fn burst_notes(versions: &[KeyVersion], from: Option<&str>) -> Vec<String> {
    let from = from.and_then(|index| index.parse::<u64>().ok());
    // `versions` is sorted newest first. For each key, this collects the indexes of the versions
    // that are newer than the one being examined.
    let mut newer_by_key = HashMap::<&str, Vec<u64>>::new();
    let mut notes = Vec::new();
    let newest_index = versions.first().map(|last| last.index);
    for version in versions {
        let newer_indexes = newer_by_key.entry(&version.key).or_default();
        let is_in_diff = match from {
            Some(from) => version.index > from,
            None => is_in_last_burst(newer_indexes, newest_index),
        };
        if is_in_diff && let Some(start) = burst_start(versions, version) {
            notes.push(burst_note(start, version));
        }
        newer_indexes.push(version.index);
    }
    notes
}

/// Returns true if a version of a key could belong to a burst (a rapid series of writes) that ends
/// with the write at `newest_index`. `newer_indexes` lists the writes to the same key that came
/// after that version, newest first.
///
/// The history drops the middle of a burst, and keeps its last `BURST_KEPT` writes. So if more
/// writes than that follow a dropped version, its burst ended before `newest_index`.
fn is_in_last_burst(newer_indexes: &[u64], newest_index: Option<u64>) -> bool {
    let has_newest_write = newer_indexes.first().copied() == newest_index;
    has_newest_write && newer_indexes.len() <= BURST_KEPT
}

/// Tells the user that the history has dropped the middle of a rapid series of changes to a key.
/// `start` is the first change of the series, and `gap_end` is the last one that was dropped.
fn burst_note(start: &KeyVersion, gap_end: &KeyVersion) -> String {
    format!(
        "A burst of changes to {} was shortened: the values from index {} to {} were dropped. For \
         the state before the burst, pass -index={}",
        gap_end.key,
        start.index,
        state_before(gap_end.index),
        state_before(start.index)
    )
}
