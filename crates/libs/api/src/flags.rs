//! Command-line flags as Go programs read them: `-x v`, `-x=v`, `--x`. The flags end at the first
//! word that is not a flag, at `-`, or after `--`. The caller defines which flags exist.
//! Invariant: errors have the texts of Go's `flag` package, since scripts see them.
//!
//! Source: transcripts/cli/kv.txt, transcripts/config/validate.txt; Go's documentation of package
//! flag.

/// The start of the error for an unknown flag; the flag's name follows.
pub const UNKNOWN: &str = "flag provided but not defined: -";

/// Why the flags of a command line are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    #[error("{UNKNOWN}{0}")]
    Unknown(String),
    #[error("flag needs an argument: -{0}")]
    NoValue(String),
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    #[error("invalid value {value:?} for flag -{flag}: {why}")]
    Value {
        flag: String,
        value: String,
        why: String,
    },
    #[error("invalid boolean value {value:?} for -{flag}: parse error")]
    Bool { flag: String, value: String },
    /// The command line contains `-h` or `-help`, so the caller should print the usage.
    #[error("flag: help requested")]
    Help,
}

/// Calls `take` with each flag and its value, in order, and returns the words after the flags.
/// `is_bool` returns `Some(true)` for a flag that needs no value, and `None` for an unknown flag.
///
/// # Errors
/// Returns an error for the first flag that is unknown, lacks its value, or is refused by `take`.
pub fn scan(
    words: &[String],
    is_bool: impl Fn(&str) -> Option<bool>,
    mut take: impl FnMut(&str, &str) -> Result<(), FlagError>,
) -> Result<&[String], FlagError> {
    let mut rest = words.iter();
    // Peek at the next word, because the first word that is not a flag must stay in `rest`.
    while let Some(word) = rest.as_slice().first() {
        let Some(after_dash) = word.strip_prefix('-').filter(|text| !text.is_empty()) else {
            break;
        };
        rest.next();
        if word == "--" {
            break;
        }

        let after_dashes = after_dash.strip_prefix('-').unwrap_or(after_dash);
        if after_dashes.is_empty() || after_dashes.starts_with(['-', '=']) {
            return Err(FlagError::Syntax(word.clone()));
        }
        let (name, inline_value) = match after_dashes.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (after_dashes, None),
        };

        let Some(is_bool_flag) = is_bool(name) else {
            if name == "h" || name == "help" {
                return Err(FlagError::Help);
            }
            return Err(FlagError::Unknown(name.to_owned()));
        };
        let value = match inline_value {
            Some(value) => value,
            None if is_bool_flag => "true",
            None => rest
                .next()
                .ok_or_else(|| FlagError::NoValue(name.to_owned()))?,
        };
        take(name, value)?;
    }
    Ok(rest.as_slice())
}

/// Parses a boolean. Accepts the same strings as Go's `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}
