//! Warns about mistakes that Traefik silently accepts, although they can leave a route without its
//! protection. The routes stay as they are in Traefik.

use std::collections::BTreeSet;

use tribune_api::suggestions::edit_distance;
use tribune_sorted::SortedMap;

use super::options::Options;
use crate::model::{Effect, Problem};
use crate::tags::reader::{Reader, shortened};

/// Warns about the tags that would be Traefik's if their prefix were spelled correctly. A prefix
/// that has its own `enable` tag belongs to another proxy.
pub(super) fn check_prefixes(reader: &Reader<'_>, tags: &[String]) {
    let expected = &reader.settings.traefik_prefix;
    let mut prefixes = BTreeSet::new();
    let mut enabled = BTreeSet::new();
    for tag in tags {
        let key = tag.split('=').next().unwrap_or_default();
        if let Some(prefix) = key.strip_suffix(".enable") {
            enabled.insert(prefix);
        } else if let Some((prefix, _)) = key.split_once(".http.").or(key.split_once(".tcp.")) {
            prefixes.insert(prefix);
        }
    }
    for prefix in prefixes.difference(&enabled) {
        if !prefix.eq_ignore_ascii_case(expected) && resembles(prefix, expected) {
            let problem = Problem::MisspelledPrefix {
                found: shortened(prefix),
                expected: expected.clone(),
            };
            reader.warn("", problem, Effect::Served);
        }
    }
}

/// Warns about middlewares on a router without a rule, next to a router that has one. That is what
/// a misspelled name of a router looks like.
pub(super) fn check_routers(reader: &Reader<'_>, routers: &SortedMap<String, Options<'_>>) {
    if !routers.values().any(|router| router.has("rule")) {
        return;
    }
    for (name, router) in routers {
        if router.has("middlewares") && !router.has("rule") {
            reader.warn(name, Problem::MiddlewaresWithoutRule, Effect::Served);
        }
    }
}

/// True if a word is the expected one, apart from case, surrounding spaces and a few typos.
pub(super) fn resembles(word: &str, expected: &str) -> bool {
    let typos_max = TYPOS_MAX.min(expected.len() / BYTES_PER_TYPO);
    let word = word.trim();
    word.len().abs_diff(expected.len()) <= typos_max
        && edit_distance(&word.to_lowercase(), &expected.to_lowercase()) <= typos_max
}

/// More typos would make the names of different options resemble each other.
const TYPOS_MAX: usize = 2;
/// A short word such as `rule` may have only one typo.
const BYTES_PER_TYPO: usize = 3;
