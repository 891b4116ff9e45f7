//! Reads the history of keys, and writes notes about what a diff does not show: that the history
//! has dropped the middle of a burst of changes, or that the last change was an undo.
//!
//! Versions are listed newest first. Reading the keys at a change's index shows them with that
//! change, and at the index minus one without it. A version has no `time` if the history has
//! dropped the change that wrote it, and is `missing` if its value is gone.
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
/// How many of the newest history entries are read in order to add warnings to a command's output.
/// The command warns if the history has gaps, or if the user is about to undo an earlier `kv undo`.
const RECENT_MAX: usize = 100;
/// The most changes that `further_back` walks back through when it looks for an older index to
/// suggest to the user.
const STEPS_BACK_MAX: usize = 16;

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
        let (what, restored_index) = if let Some(index) = index_in_undo_reason(&last.reason) {
            ("was an undo", Some(index))
        } else if last.reason == UNDO_REASON {
            // The newest change was made by `kv undo` without `-index`, so it reverted the
            // second-newest change. Work out which state it restored: the keys as they were one
            // index before that second-newest change. We need that index in order to suggest an
            // even older state to the user.
            ("was an undo", self.index_before_change(last.index - 1))
        } else if last.reason.is_empty() {
            // `kv undo` always records a reason, so a change without one is not an undo.
            return None;
        } else {
            // `kv undo` normally records a standard reason, by which the branches above recognize
            // an undo. The newest change has a different reason. It may still be an undo, because
            // the user can replace the standard reason with `kv undo -reason`.
            //
            // To find out, pick a key that the change wrote, and test whether the key went back to
            // an earlier value. Do not pick a deleted key: every key was absent once, so a deletion
            // would always look like an undo.
            let written = versions
                .iter()
                .take_while(|version| version.index == last.index)
                .find(|version| !version.deleted)?;
            let index = self.restored_index(&written.key)?;
            ("restored earlier values, as an undo does", Some(index))
        };
        let suggested_index = restored_index.and_then(|index| self.further_back(index, last.index));
        let advice = match suggested_index {
            Some(index) => format!("pass -index={index}, or another index from"),
            None => "pass -index with an index from".to_owned(),
        };
        Some(format!(
            "Warning: the last change {what}. This reverts that undo, and brings back what it \
             replaced.\nTo go further back instead, {advice} `tribune kv history`."
        ))
    }

    /// Helps a user who runs `kv undo` twice in a row. The second undo only reverts the first,
    /// although the user probably wanted to reach an older state of the keys. This function finds
    /// an index before `index` that the user can pass to `kv undo -index` instead.
    ///
    /// `undo_index` is the index of the first undo. We skip every index at which the keys had the
    /// same values as just before or just after that undo, because the user has already seen those
    /// two states.
    fn further_back(&self, index: u64, undo_index: u64) -> Option<u64> {
        let differs = |from: u64, to: u64| {
            let changes = self.diff(Some(&from.to_string()), vec![("to", to.to_string())]);
            // The search below suggests an index for `kv undo -index` only if the keys at that
            // index differ from the states that the user has already seen. If we cannot fetch the
            // diff, assume that they differ. Otherwise failing requests would rule out every index,
            // and the user would get no suggestion.
            changes.map_or(true, |changes| !changes.is_empty())
        };
        let before_undo = undo_index - 1;
        let first = self.index_before_change(index);
        let earlier = std::iter::successors(first, |index| self.index_before_change(*index));
        earlier
            .take(STEPS_BACK_MAX)
            .find(|from| differs(*from, before_undo) && differs(*from, undo_index))
    }

    /// Finds the newest change whose index is at most `index`, and returns that change's index
    /// minus one. Reading the keys at the returned index shows them without that change.
    fn index_before_change(&self, index: u64) -> Option<u64> {
        let before = index.saturating_add(1).to_string();
        let (found, _) = self
            .versions(vec![("limit", "1".to_owned()), ("before", before)])
            .ok()?;
        found
            .first()
            .filter(|change| change.time.is_some())
            .map(|change| change.index - 1)
    }

    /// Checks whether the newest change has put all keys that the command covers back into an
    /// earlier state, as an undo does. If so, returns an earlier index at which the keys had the
    /// same values as they have now.
    ///
    /// `key` must be one of the keys that the newest change wrote. We look for the last time at
    /// which `key` had its current value before, and compare all keys at that index with the
    /// present.
    ///
    /// Returns `None` if any key differs, or if `key` cannot be written in a URL.
    fn restored_index(&self, key: &str) -> Option<u64> {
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
        // The versions are sorted newest first, so each one has replaced the next in the list.
        let mut replacements = versions.iter().zip(versions.iter().skip(1));
        let (replacement, _) = replacements.find(|(_, replaced)| is_same(replaced))?;
        // We are testing whether the newest change has restored an earlier state, as an undo would.
        // One key had its current value once before, until the write `replacement` changed it. The
        // restored state could therefore be the one just before that write. Compare all keys at
        // that index with their current values, and return the index if nothing differs.
        let index = replacement.index - 1;
        let differences = self.diff(Some(&index.to_string()), Vec::new()).ok()?;
        differences.is_empty().then_some(index)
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

/// Returns the index that `kv undo -index` has recorded in the reason of its change.
fn index_in_undo_reason(reason: &str) -> Option<u64> {
    reason.strip_prefix(UNDO_TO_INDEX_REASON)?.parse().ok()
}

/// Returns the previous version of the same key, if the history has dropped the changes between it
/// and `version`. The history normally drops its oldest entries first. A gap in the middle
/// therefore means a burst: a rapid series of changes, of which only the first and the last few are
/// kept.
pub(super) fn burst_start<'a>(
    versions: &'a [KeyVersion],
    version: &KeyVersion,
) -> Option<&'a KeyVersion> {
    // `version` is one version of a KV key. When the history shortens a rapid series of writes to a
    // key, it drops the records between the first write and the last few. The first version after
    // the resulting gap keeps its value, but loses its record and thus its timestamp. So a version
    // that has a timestamp does not follow a gap.
    if version.time.is_some() {
        return None;
    }
    versions
        .iter()
        .find(|other| other.index < version.index && other.key == version.key)
}

/// Returns a message for each place where the history has dropped some values of a key. That
/// happens when a key is written many times in quick succession (a burst), because only the first
/// and the last few of those writes are kept.
///
/// If `from` is an index, only bursts after that index are reported. If `from` is `None`, a burst
/// is reported only if the newest write in `versions` is part of it.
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
            None => {
                // No start index was given, so we only report a burst (a rapid series of writes to
                // one key) if it includes the newest write in `versions`. Test whether `version`
                // can be part of that burst. The newest write must be to the same key. Also, at
                // most `BURST_KEPT` versions of the key may be newer than `version`, because the
                // history keeps only that many writes after the gap in a burst.
                newer_indexes.len() <= BURST_KEPT && newer_indexes.first().copied() == newest_index
            }
        };
        if is_in_diff && let Some(start) = burst_start(versions, version) {
            notes.push(format!(
                "A burst of changes to {} was shortened: the values from index {} to {} were \
                 dropped. For the state before the burst, pass -index={}",
                version.key,
                start.index,
                version.index - 1,
                start.index - 1
            ));
        }
        newer_indexes.push(version.index);
    }
    notes
}
