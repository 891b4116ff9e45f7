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
    while let Some(word) = rest.as_slice().first() {
        let Some(flag) = word.strip_prefix('-').filter(|flag| !flag.is_empty()) else {
            break;
        };
        rest.next();
        // The word was `--`, which is consumed and ends the flags.
        if flag == "-" {
            break;
        }

        let flag = flag.strip_prefix('-').unwrap_or(flag);
        if flag.is_empty() || flag.starts_with(['-', '=']) {
            return Err(FlagError::Syntax(word.clone()));
        }
        let (flag, inline) = match flag.split_once('=') {
            Some((flag, value)) => (flag, Some(value)),
            None => (flag, None),
        };

        let value = match (inline, is_bool(flag)) {
            (_, None) if flag == "h" || flag == "help" => return Err(FlagError::Help),
            (_, None) => return Err(FlagError::Unknown(flag.to_owned())),
            (Some(value), _) => value,
            (None, Some(true)) => "true",
            (None, _) => rest
                .next()
                .ok_or_else(|| FlagError::NoValue(flag.to_owned()))?,
        };
        take(flag, value)?;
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
