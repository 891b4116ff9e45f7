//! The state of one pass over a JSON document: the current field path, and the errors so far.

use std::fmt::{self, Write as _};

use serde_json::Value;
use tribune_api::decode::parse::shown;

#[derive(Debug, Default)]
pub struct Decoder {
    /// The path of the value that is being decoded, such as `Listeners[0].Port`.
    path: String,
    /// True when decoding a configuration entry. The decoder then accepts the keys that a response
    /// adds to an entry, such as `ModifyIndex`, and the default namespace and partition.
    pub(super) is_entry: bool,
    pub unknown_keys: Vec<UnknownKey>,
    pub mistakes: Vec<Mistake>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownKey {
    pub path: String,
    /// `namespace` or `partition`, if the key selects one of these Consul Enterprise features.
    pub tenancy: Option<&'static str>,
}

/// A known key whose value cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    pub path: String,
    pub expected: Expected,
}

/// What a value should have been.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    String,
    Bool,
    Integer,
    Unsigned,
    Float,
    Duration,
    Object,
    /// A field should have only one value, but the object sets it several times, under keys that
    /// differ only in case or in underscores.
    OneValue,
}

impl Decoder {
    /// Creates a decoder for a configuration entry, or for a part of one.
    pub fn for_entry() -> Decoder {
        Decoder {
            is_entry: true,
            ..Decoder::default()
        }
    }

    /// Creates a decoder for the object at `path` within a larger document.
    pub fn at(path: &str) -> Decoder {
        Decoder {
            path: path.to_owned(),
            ..Decoder::default()
        }
    }

    pub fn has_errors(&self) -> bool {
        !self.unknown_keys.is_empty() || !self.mistakes.is_empty()
    }

    /// Returns true if the current path contains `key`.
    pub(super) fn is_below(&self, key: &str) -> bool {
        self.path.contains(key)
    }

    /// Records that the value at the current path is not what was `expected`.
    pub(super) fn expected(&mut self, expected: Expected) {
        self.mistakes.push(Mistake {
            path: shown(&self.path),
            expected,
        });
    }

    /// Records that the object at the current path has an unknown key.
    pub(super) fn unknown(&mut self, key: &str, tenancy: Option<&'static str>) {
        self.unknown_keys.push(UnknownKey {
            path: join(&shown(&self.path), key),
            tenancy,
        });
    }

    /// Runs `decode` with the field `key` appended to the current path.
    pub(super) fn in_field(&mut self, key: &str, decode: &mut dyn FnMut(&mut Decoder)) {
        let dot = if self.path.is_empty() { "" } else { "." };
        self.with_path_step(format_args!("{dot}{key}"), decode);
    }

    /// Runs `decode` with the list position or map key `[key]` appended to the current path.
    pub(super) fn in_item(&mut self, key: &dyn fmt::Display, decode: &mut dyn FnMut(&mut Decoder)) {
        self.with_path_step(format_args!("[{key}]"), decode);
    }

    fn with_path_step(&mut self, step: fmt::Arguments<'_>, decode: &mut dyn FnMut(&mut Decoder)) {
        let outer_length = self.path.len();
        // Writing to a `String` cannot fail.
        let _ = self.path.write_fmt(step);
        decode(self);
        self.path.truncate(outer_length);
    }

    /// Returns the keys and values of an object. If `value` is a list of HCL blocks, returns those
    /// of all the blocks.
    pub(super) fn members<'a>(&mut self, value: &'a Value) -> Vec<(&'a str, &'a Value)> {
        let blocks = blocks(value);
        let has_wrong_type = blocks
            .iter()
            .any(|block| !block.is_object() && !block.is_null());
        if has_wrong_type {
            self.expected(Expected::Object);
        }
        let members = blocks.into_iter().filter_map(Value::as_object).flatten();
        members.map(|(key, value)| (key.as_str(), value)).collect()
    }
}

/// Flattens `value` into a list of HCL blocks. In JSON, a single block is an object, and a repeated
/// block is a list.
pub(super) fn blocks(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().flat_map(blocks).collect(),
        value => vec![value],
    }
}

pub(super) fn join(path: &str, key: &str) -> String {
    if path.is_empty() {
        key.to_owned()
    } else {
        format!("{path}.{key}")
    }
}

/// The message follows Consul's. Source: Consul's behaviour, as recorded in
/// transcripts/config_entry/.
impl fmt::Display for UnknownKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "invalid config key {:?}", self.path)?;
        match self.tenancy {
            Some(tenancy) => write!(out, ", {tenancy}s are a consul enterprise feature"),
            None => Ok(()),
        }
    }
}

/// The message follows Consul's. Source: Consul's behaviour, as recorded in
/// transcripts/config_entry/.
impl fmt::Display for Mistake {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let problem = match self.expected {
            Expected::String => "expected type 'string'",
            Expected::Bool => "expected type 'bool'",
            Expected::Integer => "expected type 'int'",
            Expected::Unsigned => "expected type 'uint'",
            Expected::Float => "expected type 'float'",
            Expected::Duration => "time: invalid duration",
            Expected::Object => "expected a map",
            Expected::OneValue => "is set more than once",
        };
        write!(out, "'{}' {problem}", self.path)
    }
}

impl Mistake {
    /// Describes the mistake in plain words for a warning, whereas `Display` uses Consul's wording.
    pub fn explained(&self) -> String {
        let problem = match self.expected {
            Expected::String => "must be a string",
            Expected::Bool => "must be true or false",
            Expected::Integer => "must be a whole number",
            Expected::Unsigned => "must be a whole number that is neither negative nor too large",
            Expected::Float => "must be a number",
            Expected::Duration => "must be a duration with a unit, such as 30s",
            Expected::Object => "must be an object",
            Expected::OneValue => "is set in several spellings, and only one counts",
        };
        format!("{} {problem}", self.path)
    }
}
