//! Finds out whether new global limits on the history of keys would delete old versions of keys
//! that exist now. The limits are the number of changes per key, their age, and their total size.
//!
//! `of_new_limits` first compares the new limits with the current ones. If that does not decide the
//! question, `search_history` reads the history page by page, newest first.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use tribune_api::duration::GoDuration;
use tribune_api::history::{
    AGE_MS_DEFAULT, BYTES_DEFAULT, CHANGES_DEFAULT, HistoryLimits, KeyVersion,
};
use tribune_api::push::PUSH_KEYS_MAX;
use tribune_api::time::GoTime;
use tribune_cli_base::Parsed;
use tribune_client::raw;

use crate::requests::{KV, Requests, decode};

/// A version that a new age limit would delete within this time counts as lost already, so that the
/// user is also warned of it.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);
/// The most entries of key history that the servers return in one response.
const PAGE_VERSIONS: usize = PUSH_KEYS_MAX;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Loss {
    #[error("would permanently delete old versions")]
    Certain,
    #[error("may permanently delete old versions that this command cannot list")]
    Possible,
}

/// The limits that the flags set. A field is `None` if that limit stays as it is.
struct NewLimits {
    changes: Option<u64>,
    age: Option<Duration>,
    bytes: Option<u64>,
}

impl NewLimits {
    fn of(flags: &Parsed) -> NewLimits {
        if flags.bool("reset") {
            return NewLimits {
                changes: Some(CHANGES_DEFAULT.into()),
                age: Some(Duration::from_millis(AGE_MS_DEFAULT)),
                bytes: Some(BYTES_DEFAULT),
            };
        }
        let number = |name| flags.text(name)?.parse().ok();
        let age = flags
            .text("age")
            .and_then(|text| text.parse::<GoDuration>().ok());
        NewLimits {
            changes: number("history"),
            age: age.map(GoDuration::to_std),
            bytes: number("bytes"),
        }
    }
}

/// Checks whether the history limits in `flags` would delete old values of keys. Returns `None` if
/// they would not, and otherwise whether the loss is certain or only possible. `current` has the
/// present limits for all keys, and `rules` has the limits of every prefix.
pub(crate) fn of_new_limits(
    requests: &Requests,
    flags: &Parsed,
    current: &HistoryLimits,
    rules: &[HistoryLimits],
) -> Option<Loss> {
    let new = NewLimits::of(flags);
    if new.bytes.is_some_and(|bytes| bytes < current.used_bytes) {
        return Some(Loss::Certain);
    }
    // Only limits that are lower than the current ones can delete anything.
    let changes_max = new
        .changes
        .filter(|changes| *changes < current.history.into());
    let age_max = new.age.filter(|age| {
        current
            .age
            .parse()
            .is_ok_and(|current_age: GoDuration| *age < current_age.to_std())
    });
    // A prefix with its own history limits is exempt from the global limits on the number and the
    // age of a key's old values.
    let prefix_rules: Vec<_> = rules
        .iter()
        .filter(|rule| !rule.prefix.is_empty())
        .collect();
    let exempt_bytes: u64 = prefix_rules.iter().map(|rule| rule.used_bytes).sum();
    let is_stricter = changes_max.is_some() || age_max.is_some();
    // Check whether the global limits on number and age apply to any version at all.
    // `current.used_bytes` is the size of the whole history, and `exempt_bytes` is the part under
    // prefixes that have their own limits.
    let has_affected_versions = current.used_bytes > exempt_bytes;
    if !is_stricter || !has_affected_versions {
        return None;
    }
    search_history(requests, changes_max, age_max, &prefix_rules)
}

/// Checks whether new limits on the KV history would delete an existing version of a key.
/// `changes_max` limits the number of versions per key, and `age_max` their age. Keys below the
/// prefixes in `prefix_rules` are skipped, because they have their own limits.
fn search_history(
    requests: &Requests,
    changes_max: Option<u64>,
    age_max: Option<Duration>,
    prefix_rules: &[&HistoryLimits],
) -> Option<Loss> {
    let soon = (SystemTime::now() + EXPIRY_MARGIN)
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let oldest_kept = age_max.map(|age| soon.saturating_sub(age));
    let mut changes_by_key = BTreeMap::<String, u64>::new();
    let would_be_deleted = |version: KeyVersion| {
        // The history limits apply to recorded writes. A version without a timestamp has no record
        // of its own: it is the "before" value in the record of the next write. So skip it, and
        // apply the limits only to that write.
        let Some(time_ms) = version.time.and_then(GoTime::unix_ms) else {
            return false;
        };
        let is_exempt = prefix_rules
            .iter()
            .any(|rule| version.key.starts_with(&rule.prefix));
        if is_exempt {
            return false;
        }
        let changes = changes_by_key.entry(version.key).or_default();
        *changes += 1;
        let is_too_many = changes_max.is_some_and(|changes_max| *changes > changes_max);
        let is_too_old = oldest_kept.is_some_and(|oldest| Duration::from_millis(time_ms) < oldest);
        is_too_many || is_too_old
    };
    let Some(is_found) = has_version(|before| read_page(requests, before), would_be_deleted) else {
        return Some(Loss::Possible);
    };
    if is_found {
        return Some(Loss::Certain);
    }
    // The search found no version that the new limits would delete. Trust that only if it saw any
    // versions at all: without an ACL token, the servers may hide the keys without saying so.
    let has_seen_versions = !changes_by_key.is_empty();
    if has_seen_versions {
        None
    } else {
        Some(Loss::Possible)
    }
}

/// Reads the history of all keys page by page, and calls `matches` once for each version of a key.
/// Returns `Some(true)` as soon as `matches` returns true, and `Some(false)` if it never does.
///
/// Returns `None` if the answer is unknown. That is the case if a request fails, or if nothing has
/// matched and some versions may be unseen: the final response says that ACLs have hidden some
/// keys, or a single write fills a whole page.
fn has_version(
    read_page: impl Fn(u64) -> Option<Page>,
    mut matches: impl FnMut(KeyVersion) -> bool,
) -> Option<bool> {
    // The history is read in pages, newest first. The next page has the versions whose index is
    // below `before`, so a page starts at `before - 1`.
    let mut before = u64::MAX;
    let mut may_have_skipped = false;
    loop {
        let Page {
            mut versions,
            is_filtered_by_acl,
        } = read_page(before)?;
        let is_last_page = versions.len() < PAGE_VERSIONS;
        if is_last_page {
            if versions.into_iter().any(&mut matches) {
                return Some(true);
            }
            let has_seen_all = !is_filtered_by_acl && !may_have_skipped;
            return has_seen_all.then_some(false);
        }
        let newest_index = versions.first()?.index;
        let oldest_index = versions.last()?.index;
        if newest_index == oldest_index {
            // One write has changed so many keys that their versions fill the whole page. Pages are
            // requested by index, and those versions all have the same one. So we cannot ask for
            // any that did not fit, and have to continue with older writes.
            may_have_skipped = true;
            before = oldest_index;
        } else {
            // One write can change several keys, whose versions then share an index. The page may
            // contain only some of the versions at `oldest_index`, so drop them here and read them
            // all with the next page.
            versions.retain(|version| version.index != oldest_index);
            before = oldest_index + 1;
        }
        if versions.into_iter().any(&mut matches) {
            return Some(true);
        }
    }
}

/// One page of results from an HTTP request that lists the old versions of all KV keys.
struct Page {
    /// At most `PAGE_VERSIONS` versions, newest first.
    versions: Vec<KeyVersion>,
    is_filtered_by_acl: bool,
}

/// Reads the newest versions whose index is below `before`. Returns `None` if the request fails.
fn read_page(requests: &Requests, before: u64) -> Option<Page> {
    let limit = PAGE_VERSIONS.to_string();
    let before = before.to_string();
    let query = [
        ("history", ""),
        ("values", "false"),
        ("limit", &limit),
        ("before", &before),
    ];
    let answer = requests
        .wait(raw::read(&requests.client, (KV, ""), &query).answer())
        .ok()?;
    Some(Page {
        versions: decode(answer.value).ok()?,
        is_filtered_by_acl: answer.meta.filtered_by_acl,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches for `key` in a history that has a write of the key `old`, followed by one write of
    /// `key_count` keys, which are numbered from 0.
    fn search(key_count: usize, key: &str) -> Option<bool> {
        let version = |key: String, index| KeyVersion {
            key,
            index,
            ..KeyVersion::default()
        };
        let mut history: Vec<_> = (0..key_count)
            .map(|number| version(number.to_string(), 2))
            .collect();
        history.push(version("old".to_owned(), 1));
        let read_page = |before| {
            let older = history.iter().filter(|version| version.index < before);
            Some(Page {
                versions: older.take(PAGE_VERSIONS).cloned().collect(),
                is_filtered_by_acl: false,
            })
        };
        has_version(read_page, |version| version.key == key)
    }

    #[test]
    fn a_history_of_several_pages_is_searched_completely() {
        assert_eq!(search(PAGE_VERSIONS - 1, "old"), Some(true));
        assert_eq!(search(PAGE_VERSIONS - 1, "absent"), Some(false));
    }

    #[test]
    fn a_write_that_exceeds_a_page_leaves_the_answer_unknown_unless_a_version_matches() {
        let key_count = PAGE_VERSIONS + 1;
        assert_eq!(search(key_count, "0"), Some(true));
        assert_eq!(search(key_count, "old"), Some(true));
        let key_beyond_page = PAGE_VERSIONS.to_string();
        assert_eq!(search(key_count, &key_beyond_page), None);
    }
}
