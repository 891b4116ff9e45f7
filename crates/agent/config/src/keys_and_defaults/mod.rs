//! The table of the configuration: one row for every key. Files, flags, defaults, reloads and the
//! fields that the agent reads follow from it.
//!
//! A row is `field "key" Kind "default" marks : "documentation";`. The field may be missing: then
//! the key is accepted, and the agent warns that it has no effect. Marks are functions of [`Row`]:
//! `flag("name")`, `dev("default under -dev")`, `reload`, `one_of("a, b")` and others. A security
//! setting is marked with `guards`, `refused("advice")` or `idle("reason")`: see [`Guard`].
//! The documentation becomes the key's entry in `docs/reference/configuration.md`.
//! Invariant: keys are lower case, unique, and each default is a valid value of its row's kind.

mod aliases;
mod internal;
mod network;
mod operation;
mod registries;
mod row;
mod security;
mod serving;
pub(crate) mod values;

use std::ops::Bound;
use std::sync::LazyLock;

use tribune_sorted::SortedMap;

pub use self::network::{JoinConfig, NodeConfig};
pub use self::operation::{AutopilotConfig, BackupConfig, LogConfig, RoleConfig, TelemetryConfig};
pub use self::row::{Guard, KeyType, Row, parse};
pub use self::security::SecurityConfig;
pub use self::serving::{ChecksConfig, DnsConfig, FlapConfig, HttpConfig, LimitsConfig, UiConfig};

const GROUPS: &[&[Row]] = &[
    NodeConfig::ROWS,
    network::NETWORK,
    JoinConfig::ROWS,
    SecurityConfig::ROWS,
    DnsConfig::ROWS,
    HttpConfig::ROWS,
    registries::REGISTRIES,
    ChecksConfig::ROWS,
    FlapConfig::ROWS,
    UiConfig::ROWS,
    LimitsConfig::ROWS,
    RoleConfig::ROWS,
    AutopilotConfig::ROWS,
    BackupConfig::ROWS,
    LogConfig::ROWS,
    TelemetryConfig::ROWS,
    internal::INTERNAL,
    aliases::ALIASES,
];

static BY_KEY: LazyLock<SortedMap<&'static str, &'static Row>> =
    LazyLock::new(|| rows().map(|row| (row.key, row)).collect());

/// Returns the definitions of all configuration keys, grouped by subject.
pub fn rows() -> impl Iterator<Item = &'static Row> {
    GROUPS.iter().flat_map(|group| group.iter())
}

/// Looks up the row of a key, which must be in lower case.
pub fn find(key: &str) -> Option<&'static Row> {
    BY_KEY.get(key).copied()
}

/// Whether the name is a block that contains other keys, as `ports` contains `ports.http`.
pub fn is_block(key: &str) -> bool {
    let prefix = format!("{key}.");
    // The keys are sorted, so if any key has this prefix, the first one from there on has it.
    let first = BY_KEY.iter_from(Bound::Included(prefix.as_str())).next();
    first.is_some_and(|(first_key, _)| first_key.starts_with(&prefix))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    #[test]
    fn keys_are_lower_case_and_unique_and_never_also_a_block() {
        let mut seen = std::collections::BTreeSet::new();
        for row in rows() {
            assert_eq!(row.key, row.key.to_lowercase());
            assert!(seen.insert(row.key), "{} twice", row.key);
            assert!(!is_block(row.key), "{} is a key and a block", row.key);
        }
    }

    #[test]
    fn every_flag_has_a_phrase_for_the_help() {
        for row in rows() {
            assert_eq!(row.flag.is_none(), row.flag_help.is_empty(), "{}", row.key);
            assert!(!row.flag_help.ends_with('.'), "{}", row.key);
        }
    }

    #[test]
    fn defaults_are_values_of_their_kind() {
        for row in rows() {
            for default in [row.default, row.dev_default.unwrap_or_default()] {
                let parsed = parse(row.kind, default);
                assert!(
                    default.is_empty() || parsed.is_ok(),
                    "{} = {default:?}",
                    row.key
                );
            }
        }
    }

    #[test]
    fn old_and_new_names_have_values_of_the_same_kind() {
        for row in rows() {
            if let Some(target) = row.alias_of {
                let target = find(target).unwrap_or_else(|| panic!("{} leads nowhere", row.key));
                assert_eq!(target.kind, row.kind, "{}", row.key);
                assert_eq!(target.alias_of, None, "{}", row.key);
            }
        }
    }

    #[test]
    fn flags_are_unique() {
        let mut flags: Vec<&str> = rows().filter_map(|row| row.flag).collect();
        flags.sort_unstable();
        assert_eq!(
            flags.len(),
            66,
            "71 with config-dir, config-file, config-format, dev and hcl"
        );
        flags.dedup();
        assert_eq!(flags.len(), 66);
    }

    #[test]
    fn only_values_that_ask_for_something_need_a_warning() {
        let asks = |key: &str, value: Json| find(key).unwrap().asks_for_change(&value);
        for (key, quiet, warned) in [
            ("disable_remote_exec", json!(true), json!(false)),
            (
                "connect.enable_mesh_gateway_wan_federation",
                json!(false),
                json!(true),
            ),
            ("protocol", json!(2), json!(3)),
            ("ports.grpc_tls", json!(-1), json!(8503)),
            ("xds.update_max_per_second", json!(250), json!(10)),
            ("retry_max_wan", json!(0), json!(5)),
            ("advertise_reconnect_timeout", json!("0s"), json!("5m")),
            ("addresses.grpc", json!(""), json!("10.0.0.1")),
        ] {
            assert!(!asks(key, quiet) && asks(key, warned), "{key}");
        }
    }

    #[test]
    fn the_whole_table() {
        let lines: Vec<String> = rows()
            .map(|row| {
                let mark = |is: bool, text: &'static str| if is { text } else { "" };
                format!(
                    "{} {:?} {:?}{}{}{}{}{}{}",
                    row.key,
                    row.kind,
                    row.default,
                    row.dev_default
                        .map(|dev| format!(" dev {dev:?}"))
                        .unwrap_or_default(),
                    row.flag.map(|flag| format!(" -{flag}")).unwrap_or_default(),
                    mark(row.used, " used"),
                    mark(row.reloadable, " reloadable"),
                    row.alias_of
                        .map(|key| format!(" now {key}"))
                        .unwrap_or_default(),
                    match row.guard {
                        Guard::None => "",
                        Guard::Obeyed => " guards",
                        Guard::Refused(_) => " refused",
                        Guard::Idle(_) => " idle",
                    },
                )
            })
            .collect();
        insta::assert_snapshot!(lines.join("\n"));
    }
}
