//! Reads the history of keys, and writes notes about what a diff does not show: that the history
//! has dropped the middle of a burst of changes, or that the last change was an undo.
//!
//! Invariant: a request that is made only for a note never makes a command fail.

use std::collections::HashMap;

use tribune_api::history::{KeyDiff, KeyVersion};
use tribune_api::messages::{UNDO_REASON, UNDO_TO_INDEX_REASON};
use tribune_cli_base::Failure;

use crate::requests::{KV, Params, Requests};

/// When a key changes many times in quick succession (a burst), the history keeps only this many of
/// the last changes.
const BURST_KEPT: usize = 5;
/// How many of the newest history entries are read to decide whether to warn about dropped changes
/// or a repeated undo.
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

    /// Returns the differences since `index`, or those of the last change if `index` is `None`.
    /// `more` has additional query parameters.
    pub fn diff(&self, index: Option<&str>, more: Params) -> Result<Vec<KeyDiff>, Failure> {
        let from = vec![("diff", index.unwrap_or_default().to_owned())];
        self.requests.get(
            (KV, self.key),
            &[self.target_params.clone(), from, more].concat(),
        )
    }

    /// Returns a warning if the last change was itself made by `kv undo`, or looks as if it was.
    /// Undoing it would bring back the values that were just reverted, instead of going further
    /// back.
    pub fn undo_note(&self, versions: &[KeyVersion]) -> Option<String> {
        let last = versions.first()?;
        let given = last
            .reason
            .strip_prefix(UNDO_TO_INDEX_REASON)
            .and_then(|index| index.parse().ok());
        let (what, index) = match (given, last.reason.as_str()) {
            (Some(index), _) => ("was an undo", Some(index)),
            (None, UNDO_REASON) => ("was an undo", self.index_before_change(last.index - 1)),
            // `kv undo` always records a reason with its change, so a change without one is not an
            // undo. A change with any other reason may be an undo, because `-reason` replaces the
            // default text.
            (None, "") => return None,
            (None, _) => {
                // Guess whether the change was an undo, by testing whether one of its keys went
                // back to an earlier value. Skip deleted keys: every key was absent once, so a
                // deletion would always pass that test.
                let mut changed = versions
                    .iter()
                    .take_while(|version| version.index == last.index);
                let index = self.restored_index(&changed.find(|version| !version.deleted)?.key)?;
                ("restored earlier values, as an undo does", Some(index))
            }
        };
        let further = index.and_then(|index| self.further_back(index, last.index));
        let advice = match further {
            Some(index) => format!("pass -index={index}, or another index from"),
            None => "pass -index with an index from".to_owned(),
        };
        Some(format!(
            "Warning: the last change {what}. This reverts that undo, and brings back what it \
             replaced.\nTo go further back instead, {advice} `tribune kv history`."
        ))
    }

    /// Finds an index before `index` to suggest as the target of `kv undo`. Repeated undos only
    /// alternate between two states: the keys just before the change at `last`, and just after it.
    /// The keys at the returned index differ from both.
    fn further_back(&self, index: u64, last: u64) -> Option<u64> {
        let differs = |from: u64, to: u64| {
            let changes = self.diff(Some(&from.to_string()), vec![("to", to.to_string())]);
            changes.map_or(true, |changes| !changes.is_empty())
        };
        let first = self.index_before_change(index);
        let earlier = std::iter::successors(first, |index| self.index_before_change(*index));
        earlier
            .take(STEPS_BACK_MAX)
            .find(|from| differs(*from, last - 1) && differs(*from, last))
    }

    /// Returns the index just before the last change at or before `index`.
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

    /// Tests whether the last change has only restored an earlier state, as an undo does. It finds
    /// an earlier index at which `key` had its current value, and returns that index if all other
    /// keys below the prefix had their current values too. Returns `None` otherwise, or if `key`
    /// cannot be written in a URL.
    fn restored_index(&self, key: &str) -> Option<u64> {
        let of_key = vec![("recurse", "false".to_owned())];
        let past = KeyHistory {
            requests: self.requests,
            key,
            target_params: &of_key,
        };
        let (versions, _) = past.versions(Vec::new()).ok()?;
        let now = versions.first()?;
        let is_same = |old: &KeyVersion| {
            !old.missing
                && old.deleted == now.deleted
                && old.flags == now.flags
                && old.value == now.value
        };
        // The versions are sorted newest first, so `pair[0]` is the one that replaced `pair[1]`.
        let pair = versions.windows(2).find(|pair| is_same(&pair[1]))?;
        let index = pair[0].index - 1;
        let differences = self.diff(Some(&index.to_string()), Vec::new()).ok()?;
        differences.is_empty().then_some(index)
    }

    fn versions(&self, more: Params) -> Result<(Vec<KeyVersion>, u64), Failure> {
        let query = [
            self.target_params.clone(),
            vec![("history", String::new())],
            more,
        ]
        .concat();
        self.requests.get_with_index((KV, self.key), &query)
    }
}

/// Returns the previous version of the same key, if the history has dropped the changes between it
/// and `version`. The history normally drops its oldest entries first. A gap in the middle
/// therefore means a burst: a rapid series of changes, of which only the last few are kept.
pub(super) fn burst_start<'a>(
    versions: &'a [KeyVersion],
    version: &KeyVersion,
) -> Option<&'a KeyVersion> {
    if version.time.is_some() {
        return None;
    }
    versions
        .iter()
        .find(|other| other.index < version.index && other.key == version.key)
}

/// Returns a message for each burst (a rapid series of changes to one key) of which the history has
/// dropped some changes. It covers the bursts after the index `from`. Without `from`, it covers
/// only the bursts that end with the newest change.
pub(crate) fn burst_notes(versions: &[KeyVersion], from: Option<&str>) -> Vec<String> {
    let from = from.and_then(|index| index.parse::<u64>().ok());
    let mut newer = HashMap::<&str, Vec<u64>>::new();
    let mut notes = Vec::new();
    let last_index = versions.first().map(|last| last.index);
    for version in versions {
        let newer = newer.entry(&version.key).or_default();
        let is_concerned = match from {
            Some(from) => version.index > from,
            None => newer.len() <= BURST_KEPT && newer.first().copied() == last_index,
        };
        if is_concerned && let Some(start) = burst_start(versions, version) {
            notes.push(format!(
                "A burst of changes to {} was shortened: the values from index {} to {} were \
                 dropped. For the state before the burst, pass -index={}",
                version.key,
                start.index,
                version.index - 1,
                start.index - 1
            ));
        }
        newer.push(version.index);
    }
    notes
}
