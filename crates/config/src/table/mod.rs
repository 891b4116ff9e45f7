//! The table of the configuration: one row for every key. Files, flags, defaults, reloads and the
//! fields that the agent reads follow from it.
//!
//! A row is `field "key" Kind "default" marks : "documentation";`. The field may be missing: then
//! the key is accepted, and the agent warns that it has no effect. Marks are functions of [`Row`]:
//! `flag("name")`, `dev("default under -dev")`, `reload`, `one_of("a, b")` and others. A key that
//! keeps others out says so with `guards`, `refused("advice")` or `idle("reason")`: see [`Guard`].
//! Invariant: keys are lower case, unique, and each default is a valid value of its row's kind.

mod aliases;
mod internal;
mod network;
mod operation;
mod security;
mod serving;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value as Json;

pub use self::network::{JoinConfig, NodeConfig};
pub use self::operation::{AutopilotConfig, BackupConfig, LogConfig, RoleConfig, TelemetryConfig};
pub use self::security::SecurityConfig;
pub use self::serving::{ChecksConfig, DnsConfig, FlapConfig, HttpConfig, LimitsConfig, UiConfig};
use super::settings::values::types;
use super::settings::{Settings, parse};

/// The kind of a key's value. The types of fields are in `settings::values::types`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    Bool,
    Int,
    /// A whole number from zero to 2^32 - 1.
    Count,
    /// A whole number from zero.
    Bytes,
    Float,
    Text,
    Path,
    /// The name of a log level.
    Level,
    /// A text that is never shown.
    Secret,
    /// A text such as `10s`.
    Duration,
    /// Texts; lists of several sources are appended.
    List,
    /// Networks such as `10.0.0.0/8`; appended as `List` is.
    Cidrs,
    /// Texts by name; maps of several sources are merged by name.
    Map,
    /// Durations by name; merged as `Map` is.
    Durations,
    /// Any JSON object, kept as it is.
    Object,
    /// Any JSON objects, kept as they are; those of several sources are appended.
    Objects,
    /// Definitions of services or checks, one or several; appended as `Objects` are.
    Services,
    Checks,
}

/// Whether people rely on a key to keep others out of the agent or its data. Such a key does what
/// it says, or the agent does not start with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// It keeps nobody out.
    None,
    /// The agent does what it says. Rules refuse the cases in which it cannot.
    Obeyed,
    /// A value that asks for protection is refused. The text says why, and what to do.
    Refused(&'static str),
    /// Nothing is left open without it, for this reason.
    Idle(&'static str),
}

/// One key of the configuration.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// With the names of the blocks around it: `ports.http`.
    pub key: &'static str,
    pub kind: KeyType,
    /// As in a file; empty if there is none, or if the agent computes it.
    pub default: &'static str,
    /// The default under `-dev`, where it differs.
    pub dev_default: Option<&'static str>,
    /// The flag of `agent` that sets it, without its dash.
    pub flag: Option<&'static str>,
    /// False: the key is accepted and has no effect. The agent warns if it is set.
    pub used: bool,
    pub reloadable: bool,
    /// The new name of an old key, if there is one.
    pub alias_of: Option<&'static str>,
    /// A key that an old one switches on, unless that key has a value of its own.
    pub implies: Option<&'static str>,
    pub guard: Guard,
    /// The values that a text may have, separated by commas; empty for any.
    pub choices: &'static str,
    pub doc: &'static str,
}

impl Row {
    const fn new(
        key: &'static str,
        kind: KeyType,
        default: &'static str,
        doc: &'static str,
    ) -> Row {
        Row {
            key,
            kind,
            default,
            dev_default: None,
            flag: None,
            used: false,
            reloadable: false,
            alias_of: None,
            implies: None,
            guard: Guard::None,
            choices: "",
            doc,
        }
    }

    /// Whether a value of a key without effect asks for something that the agent does not do. The
    /// default does not, nor does anything that switches a feature off.
    pub fn asks_for_change(&self, value: &Json) -> bool {
        let default = parse(self.kind, self.default).ok().flatten().unwrap_or_default();
        let is_default = *value == default
            || value.as_f64().is_some_and(|number| {
                Some(number) == default.as_f64() || (number < 0.0 && self.key.starts_with("ports."))
            });
        let is_empty = match value {
            Json::Null => true,
            Json::Bool(is_on) => !is_on && self.default.is_empty(),
            Json::String(text) => text.is_empty(),
            Json::Array(items) => items.is_empty(),
            Json::Object(members) => members.is_empty(),
            Json::Number(_) => false,
        };
        !is_default && !is_empty
    }

    const fn dev(self, default: &'static str) -> Row {
        Row { dev_default: Some(default), ..self }
    }

    const fn flag(self, flag: &'static str) -> Row {
        Row { flag: Some(flag), ..self }
    }

    /// For keys without a field that have an effect: rules or other values depend on them.
    const fn used(self) -> Row {
        Row { used: true, ..self }
    }

    /// For keys with a field.
    const fn field(self, _name: &str) -> Row {
        self.used()
    }

    /// For fields that are only shown.
    const fn no_effect(self) -> Row {
        Row { used: false, ..self }
    }

    const fn reload(self) -> Row {
        Row { reloadable: true, ..self }
    }

    const fn now(self, key: &'static str) -> Row {
        Row { alias_of: Some(key), ..self }
    }

    const fn implies(self, key: &'static str) -> Row {
        Row { implies: Some(key), ..self }
    }

    const fn guards(self) -> Row {
        Row { guard: Guard::Obeyed, ..self }
    }

    const fn refused(self, advice: &'static str) -> Row {
        Row { guard: Guard::Refused(advice), ..self }
    }

    const fn idle(self, reason: &'static str) -> Row {
        Row { guard: Guard::Idle(reason), ..self }
    }

    const fn one_of(self, choices: &'static str) -> Row {
        Row { choices, ..self }
    }
}

/// Rows, as the documentation of the module describes them.
macro_rules! keys {
    ($(
        $($field:ident)? $key:literal $kind:ident $default:literal
            $($mark:ident $(($text:expr))?)* : $doc:literal;
    )*) => {
        &[$(
            Row::new($key, KeyType::$kind, $default, $doc)
                $(.field(stringify!($field)))? $(.$mark($($text)?))*
        ),*]
    };
}

/// Rows, and a struct of those that have a field.
macro_rules! settings {
    ($group:ident $about:literal $(
        $($field:ident)? $key:literal $kind:ident $default:literal
            $($mark:ident $(($text:expr))?)* : $doc:literal;
    )*) => {
        #[doc = $about]
        #[derive(Clone, Debug, PartialEq)]
        pub struct $group {
            $($(#[doc = $doc] pub $field: types::$kind,)?)*
        }

        impl $group {
            pub(super) const ROWS: &[Row] = keys! { $(
                $($field)? $key $kind $default $($mark $(($text))?)* : $doc;
            )* };

            pub(crate) fn read(settings: &Settings) -> $group {
                $group { $($($field: settings.get($key),)?)* }
            }
        }
    };
}

use keys;
use settings;

const GROUPS: &[&[Row]] = &[
    NodeConfig::ROWS,
    network::NETWORK,
    JoinConfig::ROWS,
    SecurityConfig::ROWS,
    DnsConfig::ROWS,
    HttpConfig::ROWS,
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

static BY_KEY: LazyLock<BTreeMap<&'static str, &'static Row>> =
    LazyLock::new(|| rows().map(|row| (row.key, row)).collect());

/// Every row, grouped by subject.
pub fn rows() -> impl Iterator<Item = &'static Row> {
    GROUPS.iter().flat_map(|group| group.iter())
}

/// The row of a key in lower case.
pub fn find(key: &str) -> Option<&'static Row> {
    BY_KEY.get(key).copied()
}

/// Whether there are keys below this one: `ports` is a block.
pub fn is_block(key: &str) -> bool {
    let prefix = format!("{key}.");
    BY_KEY.range(prefix.as_str()..).next().is_some_and(|(next, _)| next.starts_with(&prefix))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_are_lower_case_and_unique_and_never_also_a_block() {
        let mut seen = std::collections::BTreeSet::new();
        for row in rows() {
            assert_eq!(row.key, row.key.to_lowercase());
            assert!(seen.insert(row.key), "{} twice", row.key);
            assert!(!is_block(row.key), "{} is a key and a block", row.key);
            assert!(!row.doc.is_empty() && !row.doc.ends_with('.'), "{}", row.key);
        }
    }

    #[test]
    fn defaults_are_values_of_their_kind() {
        for row in rows() {
            for default in [row.default, row.dev_default.unwrap_or_default()] {
                let parsed = parse(row.kind, default);
                assert!(default.is_empty() || parsed.is_ok(), "{} = {default:?}", row.key);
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
        assert_eq!(flags.len(), 64, "69 with config-dir, config-file, config-format, dev and hcl");
        flags.dedup();
        assert_eq!(flags.len(), 64);
    }

    #[test]
    fn only_values_that_ask_for_something_need_a_warning() {
        let asks = |key: &str, value: Json| find(key).unwrap().asks_for_change(&value);
        for (key, quiet, warned) in [
            ("disable_remote_exec", json!(true), json!(false)),
            ("translate_wan_addrs", json!(false), json!(true)),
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
                    "{} {:?} {:?}{}{}{}{}{}{}: {}",
                    row.key,
                    row.kind,
                    row.default,
                    row.dev_default.map(|dev| format!(" dev {dev:?}")).unwrap_or_default(),
                    row.flag.map(|flag| format!(" -{flag}")).unwrap_or_default(),
                    mark(row.used, " used"),
                    mark(row.reloadable, " reloadable"),
                    row.alias_of.map(|key| format!(" now {key}")).unwrap_or_default(),
                    match row.guard {
                        Guard::None => "",
                        Guard::Obeyed => " guards",
                        Guard::Refused(_) => " refused",
                        Guard::Idle(_) => " idle",
                    },
                    row.doc
                )
            })
            .collect();
        insta::assert_snapshot!(lines.join("\n"));
    }
}
