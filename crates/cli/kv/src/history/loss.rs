//! Finds out whether new limits for all keys would delete versions that exist now.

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

/// A version that expires this soon is gone before anyone can react to a warning.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);
/// The most versions that the servers return at once.
const PAGE_VERSIONS: usize = PUSH_KEYS_MAX;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Loss {
    #[error("would permanently delete old versions")]
    Certain,
    #[error("may permanently delete old versions that this command cannot list")]
    Possible,
}

/// None for a limit that stays as it is.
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

/// `old` has the present limits for all keys, and `rules` the limits of every prefix.
pub(crate) fn of_new_limits(
    requests: &Requests,
    flags: &Parsed,
    old: &HistoryLimits,
    rules: &[HistoryLimits],
) -> Option<Loss> {
    let new = NewLimits::of(flags);
    if new.bytes.is_some_and(|bytes| bytes < old.used_bytes) {
        return Some(Loss::Certain);
    }
    let changes_max = new.changes.filter(|changes| *changes < old.history.into());
    let age = new.age.filter(|age| {
        old.age
            .parse()
            .is_ok_and(|old: GoDuration| *age < old.to_std())
    });
    // The other two limits do not apply to a prefix that has its own.
    let others: Vec<_> = rules
        .iter()
        .filter(|rule| !rule.prefix.is_empty())
        .collect();
    let others_bytes: u64 = others.iter().map(|rule| rule.used_bytes).sum();
    if changes_max.is_none() && age.is_none() || old.used_bytes <= others_bytes {
        return None;
    }
    let soon = (SystemTime::now() + EXPIRY_MARGIN).duration_since(SystemTime::UNIX_EPOCH);
    let expired = age.map(|age| soon.unwrap_or_default().saturating_sub(age));
    let mut counts = BTreeMap::<String, u64>::new();
    let found = has_version(requests, |version| {
        let Some(time_ms) = version.time.and_then(GoTime::unix_ms) else {
            return false;
        };
        if others
            .iter()
            .any(|rule| version.key.starts_with(&rule.prefix))
        {
            return false;
        }
        let count = counts.entry(version.key).or_default();
        *count += 1;
        changes_max.is_some_and(|changes_max| *count > changes_max)
            || expired.is_some_and(|expired| Duration::from_millis(time_ms) < expired)
    });
    match found {
        Some(true) => Some(Loss::Certain),
        // The servers do not tell a client without a token that they hide keys.
        Some(false) if !counts.is_empty() => None,
        _ => Some(Loss::Possible),
    }
}

/// Tests the versions of all keys, each once. None if none matches, but some could not be read.
fn has_version(requests: &Requests, mut matches: impl FnMut(KeyVersion) -> bool) -> Option<bool> {
    let limit = PAGE_VERSIONS.to_string();
    let mut before = u64::MAX;
    loop {
        let end = before.to_string();
        let query = [
            ("history", ""),
            ("values", "false"),
            ("limit", &limit),
            ("before", &end),
        ];
        let answer = requests
            .wait(raw::read(&requests.client, (KV, ""), &query).answer())
            .ok()?;
        let page: Vec<KeyVersion> = decode(answer.value).ok()?;
        // A full page may end within a change, so the next one begins with that change. Of a change
        // that fills a page, the first keys stand for the others.
        let cut = page
            .last()
            .filter(|_| page.len() >= PAGE_VERSIONS)
            .map(|last| last.index);
        let is_one_change = page.first().map(|first| first.index) == cut;
        let mut whole = page
            .into_iter()
            .filter(|version| is_one_change || Some(version.index) != cut);
        if whole.any(&mut matches) {
            return Some(true);
        }
        match cut {
            Some(index) => before = if is_one_change { index } else { index + 1 },
            None => return (!answer.meta.filtered_by_acl).then_some(false),
        }
    }
}
