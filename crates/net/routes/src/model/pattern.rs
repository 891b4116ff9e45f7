//! A regular expression of bounded size that compares by its text. As in Go, classes such as `\w`
//! contain only ASCII.

use std::cmp::Ordering;
use std::fmt;

use regex::bytes::{Regex, RegexBuilder};

/// It matches anywhere in a string, unless it has anchors.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a valid regular expression: {0}")]
pub struct PatternError(String);

/// A replacement would take too much memory or time.
pub(super) struct TooLong;

impl Pattern {
    /// # Errors
    /// If the syntax is wrong, or the expression is too large.
    pub fn new(text: &str) -> Result<Pattern, PatternError> {
        let built = RegexBuilder::new(text).unicode(false).size_limit(PATTERN_BYTES_MAX).build();
        built.map(Pattern).map_err(|error| {
            // The lines before the last one repeat the expression.
            let message = error.to_string();
            let reason = message.lines().last().unwrap_or_default();
            PatternError(reason.trim_start_matches("error: ").to_owned())
        })
    }

    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    pub fn is_match(&self, text: impl AsRef<[u8]>) -> bool {
        self.0.is_match(text.as_ref())
    }

    /// The length of the match at the start of a string, if there is one.
    pub fn prefix_bytes(&self, text: &str) -> Option<usize> {
        self.0.find(text.as_bytes()).filter(|found| found.start() == 0).map(|found| found.end())
    }

    /// Replaces every match; `$1` and `${name}` stand for groups. None if nothing matches.
    pub(super) fn replace(&self, text: &str, replacement: &str) -> Result<Option<String>, TooLong> {
        let (text, groups_max) = (text.as_bytes(), replacement.matches('$').count());
        let (mut replaced, mut end) = (Vec::new(), None);
        for (count, groups) in self.0.captures_iter(text).enumerate() {
            let Some(found) = groups.get(0) else { continue };
            replaced.extend(text.get(end.unwrap_or(0)..found.start()).unwrap_or_default());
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

/// The compiled size. It bounds the memory and the time that one tag can take.
const PATTERN_BYTES_MAX: usize = 256 * 1024;
/// A tag chooses the replacement and a client the text, and their lengths multiply.
pub(super) const REPLACED_BYTES_MAX: usize = 256 * 1024;
/// The search for each may read the whole text.
const MATCHES_MAX: usize = 256;
