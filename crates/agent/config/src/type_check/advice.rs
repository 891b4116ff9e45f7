//! Advice for an unknown configuration key: the known key that was probably meant, or that Consul
//! has removed the key. People write flags as keys, forget the block, shorten words and mistype.
//! Each known key gets a score for its difference from the unknown one, and the lowest score wins.
//! Invariant: never suggests a deprecated key, since the next warning would be to replace it.

use tribune_api::suggestions::edit_distance;

use crate::keys_and_defaults;
use crate::keys_and_defaults::Row;

/// The highest score for how much two key names differ, given to names that have nothing in common.
/// Equal names score 0.
const DIFFERENCE_SCALE: usize = 10_000;

/// A known key is suggested for a misspelled one only if their names differ by at most this score,
/// which is 30% of `DIFFERENCE_SCALE`. A less similar key would mislead more often than help.
const DIFFERENCE_MAX: usize = 3_000;

/// The difference between a word and its abbreviation, such as `address` and `addr`: 20%.
const ABBREVIATION_DIFFERENCE: usize = DIFFERENCE_SCALE / 5;

/// Added to the difference of two keys in different blocks when only their last parts are compared.
/// So `ports.http` and `addresses.http` score as 10% different, and not as identical.
const OTHER_BLOCK_PENALTY: usize = DIFFERENCE_SCALE / 10;

/// The shortest word that counts as an abbreviation of another. A shorter word, such as `ca`, would
/// match too many others.
const ABBREVIATION_BYTES_MIN: usize = 3;

/// The advice for an unknown key, as the end of a sentence. The key is in lower case.
pub fn unknown_key(unknown: &str) -> String {
    if let Some((_, instead)) = REMOVED_KEYS.iter().find(|(key, _)| *key == unknown) {
        return format!("Consul dropped it long ago: {instead}");
    }
    match nearest(unknown) {
        Some(key) => format!("the nearest known key is {key}"),
        None => NONE.to_owned(),
    }
}

/// The advice when no known key is similar to the unknown one.
pub const NONE: &str = "no known key is similar";

/// Returns the name that is most similar to `unknown`, if any is similar enough.
pub fn most_like(unknown: &str, names: impl Iterator<Item = String>) -> Option<String> {
    let scored = names.map(|name| (difference(unknown, &name), name));
    let (score, name) = scored.min()?;
    if score > DIFFERENCE_MAX {
        return None;
    }
    Some(name)
}

/// Returns the known key that is most similar to `unknown`, if any is similar enough.
fn nearest(unknown: &str) -> Option<&'static str> {
    if let Some((_, key)) = SYNONYMS.iter().find(|(name, _)| *name == unknown) {
        return Some(key);
    }

    // Among equally similar keys, prefer one in the same block, and then one that is not
    // deprecated.
    let row = keys_and_defaults::rows().min_by_key(|row| {
        let is_in_other_block = block(unknown) != block(row.key);
        let is_deprecated = row.alias_of.is_some();
        (
            score_setting(unknown, row),
            is_in_other_block,
            is_deprecated,
        )
    })?;
    if score_setting(unknown, row) > DIFFERENCE_MAX {
        return None;
    }
    Some(row.alias_of.unwrap_or(row.key))
}

/// Scores how much the name `unknown` differs from the known setting that `row` describes. Both the
/// setting's key and its command-line flag are compared, and the closer one counts.
fn score_setting(unknown: &str, row: &Row) -> usize {
    let from_flag = row
        .flag
        .map_or(usize::MAX, |flag| difference(unknown, flag));
    difference(unknown, row.key).min(from_flag)
}

/// Returns the part of a key before its last dot, such as `ports` for `ports.http`.
fn block(key: &str) -> &str {
    key.rsplit_once('.').map_or("", |(block, _)| block)
}

/// How much two names differ, from 0 to [`DIFFERENCE_SCALE`]. This is the best of three
/// comparisons: of their words in any order, of all their letters, and of the letters after the
/// last dot.
fn difference(unknown: &str, key: &str) -> usize {
    let unknown_words = words(unknown);
    let key_words = words(key);
    let by_words = average_word_difference(&unknown_words, &key_words);
    let by_letters = letter_difference(&unknown_words.concat(), &key_words.concat());

    let other_block_penalty = if block(unknown) == block(key) {
        0
    } else {
        OTHER_BLOCK_PENALTY
    };
    let by_last_part = letter_difference(last_part(unknown), last_part(key)) + other_block_penalty;

    by_words.min(by_letters).min(by_last_part)
}

/// How much two names differ per word, in any order of the words. This is an average, so that long
/// names do not score worse than short ones. An extra word in the unknown name weighs twice as much
/// as a missing word.
fn average_word_difference(unknown_words: &[&str], key_words: &[&str]) -> usize {
    const EXTRA_WEIGHT: usize = 2;
    let extra = sum_of_closest_matches(unknown_words, key_words);
    let missing = sum_of_closest_matches(key_words, unknown_words);
    // `extra` adds up one difference score for each word of the unknown name, and `missing` one for
    // each word of the known key. The scores in `extra` count `EXTRA_WEIGHT` times, so their words
    // must count as often in the divisor of the average.
    let total_weight = (EXTRA_WEIGHT * unknown_words.len() + key_words.len()).max(1);
    (EXTRA_WEIGHT * extra + missing) / total_weight
}

/// Sums up how much each of `words` differs from its closest match among `others`.
fn sum_of_closest_matches(words: &[&str], others: &[&str]) -> usize {
    let mut sum = 0;
    for word in words {
        let closest = others
            .iter()
            .map(|other| word_difference(word, other))
            .min();
        sum += closest.unwrap_or(DIFFERENCE_SCALE);
    }
    sum
}

fn last_part(key: &str) -> &str {
    key.rsplit('.').next().unwrap_or(key)
}

fn words(name: &str) -> Vec<&str> {
    name.split(['.', '_', '-'])
        .filter(|word| !word.is_empty())
        .collect()
}

/// How much two words differ. An abbreviation, such as `addr` for `address`, counts as similar.
fn word_difference(one: &str, other: &str) -> usize {
    let is_short = one.len().min(other.len()) < ABBREVIATION_BYTES_MIN;
    let is_prefix = one.starts_with(other) || other.starts_with(one);
    let by_letters = letter_difference(one, other);
    if by_letters == 0 {
        0
    } else if is_prefix && !is_short {
        ABBREVIATION_DIFFERENCE
    } else if by_letters <= DIFFERENCE_SCALE / 2 {
        by_letters
    } else {
        // Words that differ in more than half of their letters count as unrelated.
        DIFFERENCE_SCALE
    }
}

/// Returns the edit distance as a share of the longer text, scaled to `DIFFERENCE_SCALE`.
fn letter_difference(one: &str, other: &str) -> usize {
    let longest = one.chars().count().max(other.chars().count()).max(1);
    DIFFERENCE_SCALE * edit_distance(one, other) / longest
}

/// Wrong key names that people commonly write, each paired with the real key. They are listed
/// because the two names are spelled too differently for the search for typos to connect them.
const SYNONYMS: &[(&str, &str)] = &[
    ("dc", "datacenter"),
    ("primary_dc", "primary_datacenter"),
    ("encryption_key", "encrypt"),
    ("gossip_key", "encrypt"),
    ("domain_name", "domain"),
    ("retry_join_lan", "retry_join"),
    ("hostname", "node_name"),
    // Some pages of Consul's documentation call this key `limits.rate_limit`.
    ("limits.rate_limit", "limits.request_limits.mode"),
];

/// Keys that only Consul versions before 1.4 accepted, each with advice on what to do instead.
pub const REMOVED_KEYS: &[(&str, &str)] = &[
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
        for (key, instead) in REMOVED_KEYS {
            assert!(keys_and_defaults::find(key).is_none(), "{key}");
            let named = instead
                .strip_prefix("use ")
                .and_then(|rest| rest.split([',', ' ']).next());
            let is_known =
                |key: &str| keys_and_defaults::find(key).is_some_and(|row| row.alias_of.is_none());
            assert!(named.is_none_or(is_known), "{instead}");
        }
        for (name, meant) in SYNONYMS {
            assert!(
                keys_and_defaults::find(name).is_none() && keys_and_defaults::find(meant).is_some(),
                "{name}"
            );
        }
        let advice = "Consul dropped it long ago: use recursors, which is a list";
        assert_eq!(unknown_key("recursor"), advice);
    }
}
