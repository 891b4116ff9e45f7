//! What a difference alone does not show: that a burst of changes was shortened, and that the last
//! change was an undo.
//!
//! Invariant: a read that is only for a note never fails a command.

use std::collections::HashMap;

use tribune_api::history::{KeyDiff, KeyVersion};
use tribune_cli_base::Failure;

use crate::requests::{KV, Params, Requests};

/// The history keeps this many changes from the end of a burst.
const BURST_KEPT: usize = 5;
/// The notes look at this many versions.
const RECENT_MAX: usize = 100;
/// The search for older values passes at most this many changes.
const STEPS_BACK_MAX: usize = 16;

/// The history of a key or a prefix.
pub(crate) struct Past<'a> {
    pub requests: &'a Requests,
    pub key: &'a str,
    /// The parameter that makes the key a prefix, if any.
    pub of_target: &'a Params,
}

impl Past<'_> {
    /// The newest versions without their values, and the index of the answer.
    pub fn recent(&self) -> Result<(Vec<KeyVersion>, u64), Failure> {
        self.versions(vec![
            ("limit", RECENT_MAX.to_string()),
            ("values", "false".to_owned()),
        ])
    }

    /// The differences since an index, or made by the last change. `more` has other parameters.
    pub fn diff(&self, index: Option<&str>, more: Params) -> Result<Vec<KeyDiff>, Failure> {
        let from = vec![("diff", index.unwrap_or_default().to_owned())];
        self.requests.get(
            (KV, self.key),
            &[self.of_target.clone(), from, more].concat(),
        )
    }

    /// Warns that an undo of the newest version would bring back what an undo has reverted.
    pub fn undo_note(&self, versions: &[KeyVersion]) -> Option<String> {
        let last = versions.first()?;
        let given = last
            .reason
            .strip_prefix("undo to index ")
            .and_then(|index| index.parse().ok());
        let (what, index) = match (given, last.reason.as_str()) {
            (Some(index), _) => ("was an undo", Some(index)),
            (None, "undo") => ("was an undo", self.index_before_change(last.index - 1)),
            // An undo always has a reason, but the user may have given it.
            (None, "") => return None,
            (None, _) => {
                // A deletion proves nothing: every key was absent once.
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

    /// An index before `index` with values that are neither those before nor those after the `last`
    /// change. Repeated undos only alternate between these two.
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

    /// The index just before the last change up to this one.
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

    /// An earlier index at which this key, and all others, were as they are now. None also if no
    /// path can name the key.
    fn restored_index(&self, key: &str) -> Option<u64> {
        let of_key = vec![("recurse", "false".to_owned())];
        let past = Past {
            requests: self.requests,
            key,
            of_target: &of_key,
        };
        let (versions, _) = past.versions(Vec::new()).ok()?;
        let now = versions.first()?;
        let is_same = |old: &KeyVersion| {
            (old.deleted, old.missing, old.flags, &old.value)
                == (now.deleted, false, now.flags, &now.value)
        };
        let index = versions.windows(2).find(|pair| is_same(&pair[1]))?[0].index - 1;
        self.diff(Some(&index.to_string()), Vec::new())
            .ok()?
            .is_empty()
            .then_some(index)
    }

    fn versions(&self, more: Params) -> Result<(Vec<KeyVersion>, u64), Failure> {
        let query = [
            self.of_target.clone(),
            vec![("history", String::new())],
            more,
        ]
        .concat();
        self.requests.get_with_index((KV, self.key), &query)
    }
}

/// The version of the same key before this one, if the history has dropped the changes between
/// them. Only the middle of a burst is dropped before older changes are.
pub(super) fn burst_start<'a>(
    versions: &'a [KeyVersion],
    version: &KeyVersion,
) -> Option<&'a KeyVersion> {
    let is_earlier = |other: &&KeyVersion| other.index < version.index && other.key == version.key;
    version
        .time
        .is_none()
        .then(|| versions.iter().find(is_earlier))
        .flatten()
}

/// A line for each shortened burst after an index, or else for each that the last change ends.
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
        if let Some(start) = burst_start(versions, version).filter(|_| is_concerned) {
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
