//! Warns about mistakes that Traefik silently accepts, although they can leave a route without its
//! protection. These checks only warn, so the routes still behave as they do in Traefik.

use std::collections::BTreeSet;

use tribune_api::suggestions::edit_distance;
use tribune_sorted::SortedMap;

use super::options::Options;
use crate::model::{Effect, Problem};
use crate::tags::reader::{Reader, shortened};

/// Warns about tags whose prefix looks like a misspelling of Traefik's prefix. A prefix that has
/// its own `enable` tag is assumed to be meant for another proxy, and gets no warning.
pub(super) fn check_prefixes(reader: &Reader<'_>, tags: &[String]) {
    let expected = &reader.settings.traefik_prefix;
    let mut route_prefixes = BTreeSet::new();
    let mut enabled_prefixes = BTreeSet::new();
    for tag in tags {
        let key = tag.split('=').next().unwrap_or_default();
        if let Some(prefix) = key.strip_suffix(".enable") {
            enabled_prefixes.insert(prefix);
        } else if let Some((prefix, _)) = key.split_once(".http.").or(key.split_once(".tcp.")) {
            route_prefixes.insert(prefix);
        }
    }
    for prefix in route_prefixes.difference(&enabled_prefixes) {
        if !prefix.eq_ignore_ascii_case(expected) && resembles(prefix, expected) {
            let problem = Problem::MisspelledPrefix {
                found: shortened(prefix),
                expected: expected.clone(),
            };
            let no_subject = "";
            reader.warn(no_subject, problem, Effect::Served);
        }
    }
}

/// Warns about a router that has middlewares but no rule, if another router does have a rule. This
/// usually means that the router's name is misspelled in the `middlewares` tag.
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

/// The largest edit distance at which a word counts as a misspelling. With a larger one, the names
/// of different options would resemble each other.
const TYPOS_MAX: usize = 2;
/// A word counts as a misspelling only if it has at most one typo per this many bytes of the
/// correct word. So a short word such as `rule` may have only one typo.
const BYTES_PER_TYPO: usize = 3;
