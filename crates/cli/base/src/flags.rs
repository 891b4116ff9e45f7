//! Defines and parses command-line flags. This module does not depend on any particular command.

use std::collections::HashMap;
use std::time::Duration;

use tribune_api::duration::GoDuration;
use tribune_api::flags::{FlagError, parse_bool, scan};
use tribune_api::messages;
use tribune_config::keys_and_defaults;

use super::Failure;

/// The definition of a command-line flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    pub name: &'static str,
    pub kind: Kind,
    pub help: &'static str,
    /// The configuration key that the flag sets. Only flags of the agent have one.
    pub config_key: Option<&'static str>,
}

/// What a flag's value may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A switch that does not consume the next argument. `-x=false` turns it off.
    Bool,
    Text,
    /// An unsigned 64-bit integer in any of Go's notations, such as `42` or `0x2a`.
    Uint,
    /// An unsigned 64-bit integer that consists of decimal digits only.
    Count,
    /// A port number up to 65535, in any of Go's integer notations.
    Port,
    /// A string flag that may be given more than once.
    List,
    /// A flag that may be given more than once, with values of the form `key=value`.
    Map,
}

impl Flag {
    const fn new(name: &'static str, kind: Kind, help: &'static str) -> Self {
        Flag {
            name,
            kind,
            help,
            config_key: None,
        }
    }

    pub const fn bool(name: &'static str, help: &'static str) -> Self {
        Flag::new(name, Kind::Bool, help)
    }

    pub const fn text(name: &'static str, help: &'static str) -> Self {
        Flag::new(name, Kind::Text, help)
    }

    pub const fn uint(name: &'static str, help: &'static str) -> Self {
        Flag::new(name, Kind::Uint, help)
    }

    pub const fn count(name: &'static str, help: &'static str) -> Self {
        Flag::new(name, Kind::Count, help)
    }

    pub const fn port(name: &'static str, help: &'static str) -> Self {
        Flag::new(name, Kind::Port, help)
    }

    pub const fn list(name: &'static str, help: &'static str) -> Self {
        Flag::new(name, Kind::List, help)
    }

    pub const fn map(name: &'static str, help: &'static str) -> Self {
        Flag::new(name, Kind::Map, help)
    }

    /// Returns the flag's help text as full sentences, with the default of its configuration key.
    pub fn description(&self) -> String {
        let help = as_sentence(self.help);
        match self.config_default() {
            Some(default) => format!("{help} The default is {default}."),
            None => help,
        }
    }

    /// Returns the default of the flag's configuration key, unless that is empty or `false`.
    fn config_default(&self) -> Option<&'static str> {
        let row = keys_and_defaults::find(self.config_key?)?;
        match row.default {
            "" | "false" => None,
            default => Some(default),
        }
    }
}

/// Turns a phrase into a sentence. The configuration crate describes the agent's flags in phrases.
fn as_sentence(text: &str) -> String {
    if text.ends_with('.') {
        return text.to_owned();
    }
    let mut sentence = format!("{text}.");
    if let Some(first_letter) = sentence.get_mut(..1) {
        first_letter.make_ascii_uppercase();
    }
    sentence
}

/// A parsed command line: the validated flag values, and the positional arguments in `words`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parsed {
    values: HashMap<&'static str, Vec<String>>,
    pub words: Vec<String>,
}

impl Parsed {
    /// Returns a copy in which the flag `name` is not set.
    pub fn without(&self, name: &str) -> Parsed {
        let mut others = self.clone();
        others.values.remove(name);
        others
    }

    /// Returns a copy in which `value` is the only value of the flag `name`.
    pub fn with(&self, name: &'static str, value: &str) -> Parsed {
        let mut changed = self.clone();
        changed.values.insert(name, vec![value.to_owned()]);
        changed
    }

    pub fn bool(&self, name: &str) -> bool {
        self.text(name).and_then(parse_bool).unwrap_or(false)
    }

    /// The last value of a flag, if it has one.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.list(name).last().map(String::as_str)
    }

    /// The last value of a flag, unless it is empty.
    pub fn given(&self, name: &str) -> Option<&str> {
        self.text(name).filter(|text| !text.is_empty())
    }

    /// Fails if the command line has any positional arguments.
    pub fn no_words(&self) -> Result<(), Failure> {
        match self.words.len() {
            0 => Ok(()),
            count => Err(Failure::text(format!(
                "Too many arguments (expected 0, got {count})"
            ))),
        }
    }

    pub fn text_or<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        self.text(name).unwrap_or(default)
    }

    pub fn uint(&self, name: &str) -> Option<u64> {
        self.text(name).and_then(|text| go_uint(text).ok())
    }

    /// Parses the value of a flag as a duration such as `30s`. A negative duration is an error.
    pub fn duration(&self, name: &str) -> Result<Option<Duration>, Failure> {
        let Some(text) = self.text(name) else {
            return Ok(None);
        };
        let reason = match text.parse::<GoDuration>() {
            Ok(duration) if duration.0 >= 0 => return Ok(Some(duration.to_std())),
            Ok(_) => "it is negative".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(Failure::with_usage(format!(
            "invalid value {text:?} for flag -{name}: {reason}"
        )))
    }

    pub fn list(&self, name: &str) -> &[String] {
        self.values.get(name).map_or(&[], Vec::as_slice)
    }

    /// Parses the flags that appear between or after the positional arguments, for commands that
    /// allow flags anywhere.
    pub fn with_later_flags(mut self, flags: &[&'static Flag]) -> Result<Parsed, FlagError> {
        let mut words = Vec::new();
        while !self.words.is_empty() {
            // Parsing stops at a positional argument. Set that aside, and parse what follows it.
            words.push(self.words.remove(0));
            let later = parse(flags, &self.words)?;
            for (name, values) in later.values {
                self.values.entry(name).or_default().extend(values);
            }
            self.words = later.words;
        }
        Ok(Parsed { words, ..self })
    }

    /// Returns the first positional argument that spells one of `flags`.
    pub fn misplaced(&self, flags: &[&Flag]) -> Option<&str> {
        self.words
            .iter()
            .map(String::as_str)
            .find(|word| is_known_flag(word, flags))
    }

    /// Returns the `key=value` pairs of a map flag, in the order of the command line.
    pub fn map(&self, name: &str) -> impl Iterator<Item = (&str, &str)> {
        self.list(name)
            .iter()
            .filter_map(|pair| pair.split_once('='))
    }
}

/// Returns true if `word` is `-name` or `--name` for one of `flags`, with or without `=value`.
fn is_known_flag(word: &str, flags: &[&Flag]) -> bool {
    let Some(rest) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
        return false;
    };
    let name = rest.split_once('=').map_or(rest, |(name, _)| name);
    flags.iter().any(|flag| flag.name == name)
}

/// Parses the arguments in `words`, given the `flags` that the command accepts.
pub fn parse(flags: &[&'static Flag], words: &[String]) -> Result<Parsed, FlagError> {
    let find = |name: &str| flags.iter().find(|flag| flag.name == name);
    let mut parsed = Parsed::default();
    let is_bool = |name: &str| find(name).map(|flag| flag.kind == Kind::Bool);
    let positional = scan(words, is_bool, |name, value| {
        let flag = find(name).ok_or_else(|| FlagError::Unknown(name.to_owned()))?;
        validate(flag, value)?;
        parsed
            .values
            .entry(flag.name)
            .or_default()
            .push(value.to_owned());
        Ok(())
    })?;
    parsed.words = positional.to_vec();
    Ok(parsed)
}

/// Checks that `value` is valid for the kind of `flag`.
fn validate(flag: &Flag, value: &str) -> Result<(), FlagError> {
    match flag.kind {
        Kind::Text | Kind::List => Ok(()),
        Kind::Bool if parse_bool(value).is_some() => Ok(()),
        Kind::Bool => Err(FlagError::Bool {
            flag: flag.name.to_owned(),
            value: value.to_owned(),
        }),
        Kind::Uint => match go_uint(value) {
            Ok(_) => Ok(()),
            Err(error) => Err(invalid_value(flag, value, error.to_string())),
        },
        // Source: Consul's responses, as recorded in transcripts/cli/operator.txt.
        Kind::Count if value.starts_with('+') || value.parse::<u64>().is_err() => {
            Err(invalid_value(flag, value, messages::not_a_u64(value)))
        }
        Kind::Count => Ok(()),
        Kind::Port => match go_uint(value) {
            Ok(port) if u16::try_from(port).is_ok() => Ok(()),
            Ok(_) => {
                let reason = "a port must be at most 65535".to_string();
                Err(invalid_value(flag, value, reason))
            }
            Err(error) => Err(invalid_value(flag, value, error.to_string())),
        },
        Kind::Map if value.contains('=') => Ok(()),
        Kind::Map => {
            let reason = format!("Missing \"=\" value in argument: {value}");
            Err(invalid_value(flag, value, reason))
        }
    }
}

fn invalid_value(flag: &Flag, value: &str, reason: String) -> FlagError {
    FlagError::Value {
        flag: flag.name.to_owned(),
        value: value.to_owned(),
        why: reason,
    }
}

/// The reason why a string is not an unsigned number. The messages match Go's `flag` package.
#[derive(Debug, thiserror::Error)]
enum UintError {
    #[error("parse error")]
    Malformed,
    #[error("value out of range")]
    OutOfRange,
}

/// Parses an unsigned integer in Go's notation: `42`, `0x2a`, `0b1`, `0o7`, `07` or `1_000`.
fn go_uint(text: &str) -> Result<u64, UintError> {
    let lower = text.to_ascii_lowercase();
    let (digits, radix) = match lower.as_bytes() {
        [b'0', b'x', ..] => (&lower[2..], 16),
        [b'0', b'b', ..] => (&lower[2..], 2),
        [b'0', b'o', ..] => (&lower[2..], 8),
        [b'0', _, ..] => (&lower[1..], 8),
        _ => (lower.as_str(), 10),
    };
    // Underscores are valid only between digits.
    if digits.ends_with('_') || digits.contains("__") {
        return Err(UintError::Malformed);
    }
    let plain: String = digits.chars().filter(|symbol| *symbol != '_').collect();
    if plain.is_empty() || !plain.chars().all(|symbol| symbol.is_digit(radix)) {
        return Err(UintError::Malformed);
    }
    u64::from_str_radix(&plain, radix).map_err(|_| UintError::OutOfRange)
}
