//! One row of the table, and the macros that declare rows.

use serde_json::{Value as Json, json};
use tribune_api::duration;
use tribune_api::flags::parse_bool;

/// The kind of a key's value. The types of fields are in `values`.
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
    /// A string that is never shown.
    Secret,
    /// A string such as `10s`.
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
    /// Any JSON objects, kept as they are; each source appends its own.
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
    /// The allowed values of a string, separated by commas; empty for any.
    pub choices: &'static str,
    pub doc: &'static str,
}

impl Row {
    pub(super) const fn new(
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
        let default = parse(self.kind, self.default)
            .ok()
            .flatten()
            .unwrap_or_default();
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

    pub(super) const fn dev(self, default: &'static str) -> Row {
        Row {
            dev_default: Some(default),
            ..self
        }
    }

    pub(super) const fn flag(self, flag: &'static str) -> Row {
        Row {
            flag: Some(flag),
            ..self
        }
    }

    /// For keys without a field that have an effect: rules or other values depend on them.
    pub(super) const fn used(self) -> Row {
        Row { used: true, ..self }
    }

    /// For keys with a field.
    pub(super) const fn field(self, _name: &str) -> Row {
        self.used()
    }

    /// For fields that are only shown.
    pub(super) const fn no_effect(self) -> Row {
        Row {
            used: false,
            ..self
        }
    }

    pub(super) const fn reload(self) -> Row {
        Row {
            reloadable: true,
            ..self
        }
    }

    pub(super) const fn now(self, key: &'static str) -> Row {
        Row {
            alias_of: Some(key),
            ..self
        }
    }

    pub(super) const fn implies(self, key: &'static str) -> Row {
        Row {
            implies: Some(key),
            ..self
        }
    }

    pub(super) const fn guards(self) -> Row {
        Row {
            guard: Guard::Obeyed,
            ..self
        }
    }

    pub(super) const fn refused(self, advice: &'static str) -> Row {
        Row {
            guard: Guard::Refused(advice),
            ..self
        }
    }

    pub(super) const fn idle(self, reason: &'static str) -> Row {
        Row {
            guard: Guard::Idle(reason),
            ..self
        }
    }

    pub(super) const fn one_of(self, choices: &'static str) -> Row {
        Row { choices, ..self }
    }
}

/// Rows, as the documentation of `table` describes them.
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
            $($(#[doc = $doc] pub $field: values::$kind,)?)*
        }

        impl $group {
            pub(super) const ROWS: &[Row] = keys! { $(
                $($field)? $key $kind $default $($mark $(($text))?)* : $doc;
            )* };

            pub(crate) fn read(value: impl Fn(&str) -> serde_json::Value) -> $group {
                $group { $($($field: values::read(&value($key)),)?)* }
            }
        }
    };
}

pub(super) use keys;
pub(super) use settings;

/// The value of a flag or a default; None for an empty text, list or map.
///
/// # Errors
/// The text is not a value of that kind. The error is that of Go's flags.
pub fn parse(kind: KeyType, text: &str) -> Result<Option<Json>, ValueError> {
    Ok(Some(match kind {
        KeyType::Bool => parse_bool(text).ok_or(ValueError::Malformed)?.into(),
        KeyType::Int | KeyType::Count | KeyType::Bytes => text
            .parse::<i64>()
            .map_err(|_| ValueError::Malformed)?
            .into(),
        KeyType::Float => text
            .parse::<f64>()
            .map_err(|_| ValueError::Malformed)?
            .into(),
        _ if text.is_empty() => return Ok(None),
        KeyType::Duration => {
            duration::parse(text)?;
            text.into()
        }
        KeyType::Text | KeyType::Path | KeyType::Level | KeyType::Secret => text.into(),
        KeyType::List | KeyType::Cidrs => json!([text]),
        KeyType::Map | KeyType::Durations => {
            let (name, value) = text.split_once(':').unwrap_or((text, ""));
            json!({ name: value })
        }
        KeyType::Object | KeyType::Objects | KeyType::Services | KeyType::Checks => {
            return Err(ValueError::NeedsBlock);
        }
    }))
}

/// Why a string is not a value of a key's type.
#[derive(Debug, thiserror::Error)]
pub enum ValueError {
    /// It is not a boolean or a number.
    #[error("parse error")]
    Malformed,
    #[error(transparent)]
    Duration(#[from] duration::ParseDurationError),
    #[error("cannot be given as a string")]
    NeedsBlock,
}
