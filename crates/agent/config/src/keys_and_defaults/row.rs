//! Describes one configuration key as a `Row`: its name, type, default and documentation.
//!
//! The macros `keys!` and `settings!` declare rows in the form
//! `field "key" Type "default" marks : "documentation";`, for example
//! `keep "backup.keep" Count "24" reload : "How many backups to keep.";`. The field is optional.
//! Each mark, here `reload`, becomes a call of the method of `Row` with that name.

use serde_json::{Value as Json, json};
use tribune_api::duration;
use tribune_api::flags::parse_bool;

/// The type of a key's value. The `values` module maps these to the Rust types of struct fields.
///
/// If several sources set a key, their lists and their service or check definitions are
/// concatenated, and their maps are merged by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    Bool,
    Int,
    /// A whole number from zero to 2^32 - 1.
    Count,
    /// A size in bytes, which must not be negative.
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
    /// A list of strings.
    List,
    /// A list of networks such as `10.0.0.0/8`.
    Cidrs,
    /// A map from names to strings.
    Map,
    /// A map from names to durations.
    Durations,
    /// Any JSON object, kept as it is.
    Object,
    /// A list of arbitrary JSON objects.
    Objects,
    /// One or more service definitions.
    Services,
    /// One or more check definitions.
    Checks,
}

/// Says whether a configuration key is a security setting, and how the agent handles it.
///
/// If ignoring a setting would leave the agent less protected than the operator expects, the agent
/// must either enforce the setting or refuse to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// The configuration key has nothing to do with security.
    None,
    /// The agent implements and enforces this security setting.
    Obeyed,
    /// The agent does not implement this security setting, so it rejects a configuration that turns
    /// the setting on. The string tells the operator why, and what to do.
    Refused(&'static str),
    /// The agent ignores this security setting, and is no less secure for it. The string explains
    /// why.
    Idle(&'static str),
}

/// One key of the configuration.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The full name of the key, including the blocks around it, such as `ports.http`.
    pub key: &'static str,
    pub kind: KeyType,
    /// The default value as a string. Empty if there is no default, or if the agent computes it.
    pub default: &'static str,
    /// The default under `-dev`, where it differs.
    pub dev_default: Option<&'static str>,
    /// The flag of the `agent` command that sets this key, without its dash.
    pub flag: Option<&'static str>,
    /// The phrase that describes the flag in `tribune help agent`. Empty if there is no flag.
    pub flag_help: &'static str,
    /// Whether the key has an effect. An unused key is accepted, but the agent warns if it is set.
    pub used: bool,
    /// Whether a reload of the configuration applies a new value without a restart.
    pub reloadable: bool,
    /// For a deprecated key, the key that replaces it.
    pub alias_of: Option<&'static str>,
    /// For a deprecated key, the name of a boolean key that it turns on by default. For example,
    /// setting the old key `acl_datacenter` also enables ACLs, so it implies `acl.enabled`.
    pub implies: Option<&'static str>,
    pub guard: Guard,
    /// The allowed values of a string, separated by commas. Empty if any value is allowed.
    pub choices: &'static str,
    /// The key's text in `docs/reference/configuration.md`: one to three sentences of Markdown. If
    /// the key is ignored or refused, they give the reason. Only the test that generates the page
    /// needs the text, so it is left out of the program.
    #[cfg(test)]
    pub doc: &'static str,
}

impl Row {
    #[cfg_attr(not(test), expect(unused_variables, reason = "only tests keep `doc`"))]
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
            flag_help: "",
            used: false,
            reloadable: false,
            alias_of: None,
            implies: None,
            guard: Guard::None,
            choices: "",
            #[cfg(test)]
            doc,
        }
    }

    /// For a key that Tribune accepts but does not implement, returns true if `value` deserves a
    /// warning. No warning is needed for the default value, an empty value, or a negative port
    /// number, which turns the port off.
    pub fn asks_for_change(&self, value: &Json) -> bool {
        let default = match parse(self.kind, self.default) {
            Ok(Some(default)) => default,
            Ok(None) | Err(_) => Json::Null,
        };
        // JSON distinguishes `1` from `1.0`, so numbers are also compared as floats.
        let number = value.as_f64();
        let is_default_number = number.is_some() && number == default.as_f64();
        let is_default = *value == default || is_default_number;
        let is_disabled_port =
            self.key.starts_with("ports.") && number.is_some_and(|port| port < 0.0);
        let is_empty = match value {
            Json::Null => true,
            // The agent warns if a key that it does not implement has a non-empty value. `false`
            // counts as empty only if the key has no default. If the default is `true`, then
            // `false` asks for a change that the agent will not make.
            Json::Bool(is_on) => !is_on && self.default.is_empty(),
            Json::String(text) => text.is_empty(),
            Json::Array(items) => items.is_empty(),
            Json::Object(members) => members.is_empty(),
            Json::Number(_) => false,
        };
        !is_default && !is_disabled_port && !is_empty
    }

    /// Sets the default that applies under `-dev`.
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

    pub(super) const fn help(self, flag_help: &'static str) -> Row {
        Row { flag_help, ..self }
    }

    /// Marks a key that has an effect although it has no struct field, because code reads it by
    /// name.
    pub(super) const fn used(self) -> Row {
        Row { used: true, ..self }
    }

    /// Marks this configuration key as implemented, so that the agent does not warn that it has no
    /// effect. The `keys!` macro calls this for each key whose value is stored in a struct field.
    pub(super) const fn field(self, _name: &str) -> Row {
        self.used()
    }

    /// Marks a key as having no effect, although its value is stored in a struct field for display.
    /// The agent normally warns if the key is set to a value other than its default.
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

    /// Marks this key as a deprecated name of `key`.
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

    /// Marks a security setting that Tribune implements. A test checks that the agent really uses
    /// each key with this mark.
    pub(super) const fn guards(self) -> Row {
        Row {
            guard: Guard::Obeyed,
            ..self
        }
    }

    /// Marks a security setting that Tribune does not implement. If it is turned on, the agent
    /// refuses to start and shows `advice`.
    pub(super) const fn refused(self, advice: &'static str) -> Row {
        Row {
            guard: Guard::Refused(advice),
            ..self
        }
    }

    /// Marks a security setting that Tribune can ignore without being less secure, for the given
    /// `reason`. For example, `tls.https.verify_outgoing` has nothing to protect, because the HTTPS
    /// port makes no outgoing connections.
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

/// Builds a slice of `Row`s from the row syntax that the top of this file describes.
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

/// Declares a group of configuration keys. It generates a struct with a field for each key that is
/// given a field name, and a `ROWS` constant with the definitions of all the keys.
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

/// Parses the value of a flag or a default. Returns `None` for an empty string, list or map.
///
/// # Errors
/// If the string is not a value of that type. The message matches that of Go's `flag` package.
pub fn parse(kind: KeyType, text: &str) -> Result<Option<Json>, ValueError> {
    let value: Json = match kind {
        KeyType::Bool => parse_bool(text).ok_or(ValueError::Malformed)?.into(),
        KeyType::Int | KeyType::Count | KeyType::Bytes => text
            .parse::<i64>()
            .map_err(|_| ValueError::Malformed)?
            .into(),
        KeyType::Float => text
            .parse::<f64>()
            .map_err(|_| ValueError::Malformed)?
            .into(),
        // For all the remaining types, an empty string means that there is no value.
        _ if text.is_empty() => return Ok(None),
        KeyType::Duration => {
            duration::parse(text)?;
            text.into()
        }
        KeyType::Text | KeyType::Path | KeyType::Level | KeyType::Secret => text.into(),
        KeyType::List | KeyType::Cidrs => json!([text]),
        KeyType::Map | KeyType::Durations => {
            let (name, entry) = text.split_once(':').unwrap_or((text, ""));
            json!({ name: entry })
        }
        KeyType::Object | KeyType::Objects | KeyType::Services | KeyType::Checks => {
            return Err(ValueError::NeedsBlock);
        }
    };
    Ok(Some(value))
}

/// Why a string is not a value of a key's type.
#[derive(Debug, thiserror::Error)]
pub enum ValueError {
    /// The string is not a valid boolean or number.
    #[error("parse error")]
    Malformed,
    #[error(transparent)]
    Duration(#[from] duration::ParseDurationError),
    #[error("cannot be given as a string")]
    NeedsBlock,
}
