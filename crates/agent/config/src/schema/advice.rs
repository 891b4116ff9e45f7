//! What to do about a key that the table lacks: which known key a person means by it, or that
//! Consul had it once. People write flags as keys, forget the block, shorten words and mistype.
//! Invariant: never names an old key, since the next advice would be to replace it.

use tribune_api::suggestions::edit_distance;

use crate::table::{self, Row};

/// The advice for an unknown key, as the end of a sentence. The key is in lower case.
pub fn unknown_key(unknown: &str) -> String {
    if let Some((_, instead)) = GONE.iter().find(|(key, _)| *key == unknown) {
        return format!("Consul dropped it long ago: {instead}");
    }
    match nearest(unknown) {
        Some(key) => format!("the nearest known key is {key}"),
        None => NONE.to_owned(),
    }
}

/// The advice if no key is like the unknown one.
pub const NONE: &str = "no known key is similar";

/// The name that is most like an unknown one, if any is like it.
pub fn most_like(unknown: &str, names: impl Iterator<Item = String>) -> Option<String> {
    let rated = names.map(|name| (difference(unknown, &name), name));
    rated
        .min()
        .filter(|(difference, _)| *difference <= DIFFERENCE_MAX)
        .map(|(_, name)| name)
}

/// The known key that is most like an unknown one, if any is like it.
fn nearest(unknown: &str) -> Option<&'static str> {
    if let Some((_, key)) = MEANT.iter().find(|(name, _)| *name == unknown) {
        return Some(key);
    }
    let rated = table::rows().map(|row| {
        let flag = row
            .flag
            .map_or(usize::MAX, |flag| difference(unknown, flag));
        let is_elsewhere = block(unknown) != block(row.key);
        (
            difference(unknown, row.key).min(flag),
            is_elsewhere,
            row.alias_of.is_some(),
            row,
        )
    });
    let (difference, _, _, row): (_, _, _, &Row) =
        rated.min_by_key(|(difference, elsewhere, old, _)| (*difference, *elsewhere, *old))?;
    (difference <= DIFFERENCE_MAX).then_some(row.alias_of.unwrap_or(row.key))
}

fn block(key: &str) -> &str {
    key.rsplit_once('.').map_or("", |(block, _)| block)
}

/// How much two names differ, up to [`ALL`]: by their words in any order, or by their letters.
fn difference(unknown: &str, key: &str) -> usize {
    let [from, to] = [unknown, key].map(words);
    let rest = |words: &[&str], others: &[&str]| -> usize {
        let nearest = |word: &&str| {
            others
                .iter()
                .map(|other| word_difference(word, other))
                .min()
        };
        words.iter().map(|word| nearest(word).unwrap_or(ALL)).sum()
    };
    // What the person wrote counts more than what is missing.
    let weight = (2 * from.len() + to.len()).max(1);
    let by_words = (2 * rest(&from, &to) + rest(&to, &from)) / weight;
    let last = |name: &str| name.rsplit('.').next().unwrap_or(name).to_owned();
    let elsewhere = if block(unknown) == block(key) {
        0
    } else {
        ALL / 10
    };
    let by_letters = letter_difference(&from.concat(), &to.concat());
    by_words
        .min(by_letters)
        .min(letter_difference(&last(unknown), &last(key)) + elsewhere)
}

fn words(name: &str) -> Vec<&str> {
    name.split(['.', '_', '-'])
        .filter(|word| !word.is_empty())
        .collect()
}

/// `addr` stands for `address`.
fn word_difference(one: &str, other: &str) -> usize {
    let is_short = one.len().min(other.len()) < SHORT_WORD_BYTES_MIN;
    match letter_difference(one, other) {
        0 => 0,
        _ if !is_short && (one.starts_with(other) || other.starts_with(one)) => ALL / 5,
        wrong if 2 * wrong <= ALL => wrong,
        _ => ALL,
    }
}

fn letter_difference(one: &str, other: &str) -> usize {
    let longest = one.chars().count().max(other.chars().count()).max(1);
    ALL * edit_distance(one, other) / longest
}

/// The difference of names that have nothing in common.
const ALL: usize = 10_000;

/// Above this, a suggestion would mislead more often than it helps.
const DIFFERENCE_MAX: usize = 3_000;

/// Shorter words, such as `ca`, begin too many others.
const SHORT_WORD_BYTES_MIN: usize = 3;

/// What people mean by names that are spelled otherwise.
const MEANT: &[(&str, &str)] = &[
    ("dc", "datacenter"),
    ("primary_dc", "primary_datacenter"),
    ("encryption_key", "encrypt"),
    ("gossip_key", "encrypt"),
    ("domain_name", "domain"),
    ("retry_join_lan", "retry_join"),
    ("hostname", "node_name"),
    // Some pages of Consul's documentation name it so.
    ("limits.rate_limit", "limits.request_limits.mode"),
];

/// Keys that versions of Consul before 1.4 had, and what to do.
const GONE: &[(&str, &str)] = &[
    ("addresses.rpc", "remove it"),
    (
        "advertise_addrs",
        "use advertise_addr, advertise_addr_wan and ports",
    ),
    ("atlas_acl_token", "remove it"),
    ("atlas_endpoint", "remove it"),
    ("atlas_infrastructure", "remove it"),
    ("atlas_join", "remove it"),
    ("atlas_token", "remove it"),
    (
        "connect.proxy",
        "remove it, and register sidecars with their services",
    ),
    (
        "connect.proxy_defaults",
        "remove it, and register sidecars with their services",
    ),
    ("dogstatsd_addr", "use telemetry.dogstatsd_addr"),
    ("dogstatsd_tags", "use telemetry.dogstatsd_tags"),
    (
        "http_api_response_headers",
        "use http_config.response_headers",
    ),
    ("ports.rpc", "remove it"),
    ("recursor", "use recursors, which is a list"),
    ("retry_join_azure", "use retry_join"),
    ("retry_join_ec2", "use retry_join"),
    ("retry_join_gce", "use retry_join"),
    ("statsd_addr", "use telemetry.statsd_address"),
    ("statsite_addr", "use telemetry.statsite_address"),
    ("statsite_prefix", "use telemetry.metrics_prefix"),
    ("telemetry.statsite_prefix", "use telemetry.metrics_prefix"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_finds_the_key_that_a_person_means() {
        for (written, meant) in [
            ("datacentre", "datacenter"),
            ("bind_adr", "bind_addr"),
            ("bindaddr", "bind_addr"),
            ("client_address", "client_addr"),
            ("ports.htp", "ports.http"),
            ("port.http", "ports.http"),
            ("http_port", "ports.http"),
            ("ports.dns_port", "ports.dns"),
            ("retry_joins", "retry_join"),
            ("join", "retry_join"),
            ("rejoin", "rejoin_after_leave"),
            ("node", "node_name"),
            ("enable_ui", "ui_config.enabled"),
            ("leave_on_term", "leave_on_terminate"),
            ("acl_master_tokn", "acl.tokens.initial_management"),
            ("telemetry.statsd_addr", "telemetry.statsd_address"),
            (
                "dns_config.recursor_timeout_",
                "dns_config.recursor_timeout",
            ),
            ("default_policy", "acl.default_policy"),
            ("tls.ca_file", "tls.defaults.ca_file"),
            ("enable_script_check", "enable_script_checks"),
            ("kv_max_value_size", "limits.kv_max_value_size"),
            ("encryption_key", "encrypt"),
        ] {
            assert_eq!(nearest(written), Some(meant), "{written}");
        }
        for name in ["nosuch", "nosuch_key", "x", "foo", "tags", ""] {
            assert_eq!(nearest(name), None, "{name}");
        }
    }

    #[test]
    fn keys_of_old_versions_are_not_known_and_lead_to_known_ones() {
        for (key, instead) in GONE {
            assert!(table::find(key).is_none(), "{key}");
            let named = instead
                .strip_prefix("use ")
                .and_then(|rest| rest.split([',', ' ']).next());
            let is_known = |key: &str| table::find(key).is_some_and(|row| row.alias_of.is_none());
            assert!(named.is_none_or(is_known), "{instead}");
        }
        for (name, meant) in MEANT {
            assert!(
                table::find(name).is_none() && table::find(meant).is_some(),
                "{name}"
            );
        }
        let advice = "Consul dropped it long ago: use recursors, which is a list";
        assert_eq!(unknown_key("recursor"), advice);
    }
}
