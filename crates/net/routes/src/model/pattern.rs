//! A regular expression of bounded size that compares by its text. As in Go, classes such as `\w`
//! contain only ASCII.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use regex::bytes::{Regex, RegexBuilder};

/// A regular expression that matches anywhere in a string, unless it has anchors. A clone shares
/// the compiled form and the memory that a search needs.
#[derive(Clone, Debug)]
pub struct Pattern {
    regex: Arc<Regex>,
    /// The compiled form is no larger than this.
    compiled_bytes_max: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a valid regular expression: {0}")]
pub struct PatternError(String);

/// A replacement would take too much memory or time.
pub(super) struct TooLong;

impl Pattern {
    /// # Errors
    /// If the syntax is wrong, or the expression is too large.
    pub fn new(text: &str) -> Result<Pattern, PatternError> {
        // The library does not report the compiled size, so growing limits find an upper bound.
        let mut compiled_bytes_max = SMALL_PATTERN_BYTES;
        loop {
            match RegexBuilder::new(text)
                .unicode(false)
                .size_limit(compiled_bytes_max)
                .build()
            {
                Ok(regex) => {
                    return Ok(Pattern {
                        regex: Arc::new(regex),
                        compiled_bytes_max,
                    });
                }
                Err(regex::Error::CompiledTooBig(_)) if compiled_bytes_max < PATTERN_BYTES_MAX => {
                    compiled_bytes_max *= 4;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Estimates the memory of the expression in use. A search keeps the position of each group
    /// for each state, so every group costs as much again as the compiled form.
    pub(crate) fn memory_bytes(&self) -> usize {
        let search_bytes = self.compiled_bytes_max * self.regex.captures_len();
        PATTERN_OVERHEAD_BYTES + self.as_str().len() + self.compiled_bytes_max + search_bytes
    }

    pub fn as_str(&self) -> &str {
        self.regex.as_str()
    }

    pub fn is_match(&self, text: impl AsRef<[u8]>) -> bool {
        self.regex.is_match(text.as_ref())
    }

    /// The length of the match at the start of a string, if there is one.
    pub fn prefix_bytes(&self, text: &str) -> Option<usize> {
        let found = self.regex.find(text.as_bytes())?;
        (found.start() == 0).then(|| found.end())
    }

    /// Replaces every match; `$1` and `${name}` stand for groups. None if nothing matches.
    pub(super) fn replace(&self, text: &str, replacement: &str) -> Result<Option<String>, TooLong> {
        let text = text.as_bytes();
        let groups_max = replacement.matches('$').count();
        let mut replaced = Vec::new();
        let mut end = None;
        for (count, groups) in self.regex.captures_iter(text).enumerate() {
            let Some(found) = groups.get(0) else { continue };
            replaced.extend(
                text.get(end.unwrap_or(0)..found.start())
                    .unwrap_or_default(),
            );
            let added_bytes_max = replacement.len() + groups_max.saturating_mul(found.len());
            if count == MATCHES_MAX || replaced.len() + added_bytes_max > REPLACED_BYTES_MAX {
                return Err(TooLong);
            }
            groups.expand(replacement.as_bytes(), &mut replaced);
            end = Some(found.end());
        }
        Ok(end.map(|end| {
            replaced.extend(text.get(end..).unwrap_or_default());
            String::from_utf8_lossy(&replaced).into_owned()
        }))
    }
}

impl Borrow<str> for Pattern {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for Pattern {}

impl PartialOrd for Pattern {
    fn partial_cmp(&self, other: &Pattern) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Pattern {
    fn cmp(&self, other: &Pattern) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

impl From<regex::Error> for PatternError {
    fn from(error: regex::Error) -> PatternError {
        // The lines before the last one repeat the expression.
        let message = error.to_string();
        let reason = message.lines().last().unwrap_or_default();
        PatternError(reason.trim_start_matches("error: ").to_owned())
    }
}

/// The first size limit that an expression is compiled with.
const SMALL_PATTERN_BYTES: usize = 1024;
/// What the library keeps for any expression, however small.
const PATTERN_OVERHEAD_BYTES: usize = 4096;
/// The compiled size. It bounds the memory and the time that one tag can take.
const PATTERN_BYTES_MAX: usize = 256 * 1024;
/// A tag chooses the replacement and a client the text, and their lengths multiply.
pub(super) const REPLACED_BYTES_MAX: usize = 256 * 1024;
/// The search for each may read the whole text.
const MATCHES_MAX: usize = 256;
