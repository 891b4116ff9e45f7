//! A regular expression with a size limit. Two patterns are compared by their source text. As in
//! Go, character classes such as `\w` match only ASCII.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use regex::bytes::{Regex, RegexBuilder};

/// A regular expression that matches anywhere in a string, unless it has anchors. A clone shares
/// the compiled form and the memory that a search needs.
#[derive(Clone, Debug)]
pub struct Pattern {
    regex: Arc<Regex>,
    /// An upper bound for the size of the compiled expression.
    compiled_bytes_max: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a valid regular expression: {0}")]
pub struct PatternError(String);

/// The error for a regex replacement that would take too much memory or time.
pub(super) struct TooLong;

impl Pattern {
    /// Compiles a regular expression.
    ///
    /// # Errors
    /// Fails if the syntax is invalid, or the compiled expression is too large.
    pub fn new(text: &str) -> Result<Pattern, PatternError> {
        // The `regex` crate does not report the compiled size, so we find an upper bound for it by
        // compiling with increasing size limits.
        let mut compiled_bytes_max = SMALL_PATTERN_BYTES;
        loop {
            let built = RegexBuilder::new(text)
                .unicode(false)
                .size_limit(compiled_bytes_max)
                .build();
            match built {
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

    /// Estimates the memory that the expression needs while it is in use. A search stores the
    /// position of each capture group for each state of the automaton, so every group adds about
    /// the size of the compiled expression.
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

    /// Replaces every match in `text`. In `replacement`, `$1` and `${name}` stand for capture
    /// groups. Returns `None` if nothing matches.
    pub(super) fn replace(&self, text: &str, replacement: &str) -> Result<Option<String>, TooLong> {
        let text = text.as_bytes();
        let references_max = replacement.matches('$').count();
        let mut replaced = Vec::new();
        let mut last_match_end = None;
        for (earlier_matches, groups) in self.regex.captures_iter(text).enumerate() {
            let Some(whole_match) = groups.get(0) else {
                continue;
            };
            let unmatched = text.get(last_match_end.unwrap_or(0)..whole_match.start());
            replaced.extend(unmatched.unwrap_or_default());

            // Each `$` may refer to a group, which is at most as long as the whole match.
            let added_bytes_max =
                replacement.len() + references_max.saturating_mul(whole_match.len());
            let may_be_too_long = replaced.len() + added_bytes_max > REPLACED_BYTES_MAX;
            if earlier_matches == MATCHES_MAX || may_be_too_long {
                return Err(TooLong);
            }
            groups.expand(replacement.as_bytes(), &mut replaced);
            last_match_end = Some(whole_match.end());
        }

        let Some(end) = last_match_end else {
            return Ok(None);
        };
        replaced.extend(text.get(end..).unwrap_or_default());
        Ok(Some(String::from_utf8_lossy(&replaced).into_owned()))
    }
}

impl Hash for Pattern {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.as_str().hash(hasher);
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
        // Only the last line of the message gives the reason. Earlier lines repeat the expression.
        let message = error.to_string();
        let reason = message.lines().last().unwrap_or_default();
        PatternError(reason.trim_start_matches("error: ").to_owned())
    }
}

/// The size limit for the first attempt to compile a regular expression. If the expression does not
/// fit, it is compiled again with larger limits, up to `PATTERN_BYTES_MAX`.
const SMALL_PATTERN_BYTES: usize = 1024;
/// The fixed amount of memory that the `regex` crate needs for every regular expression, in
/// addition to the expression's compiled size.
const PATTERN_OVERHEAD_BYTES: usize = 4096;
/// The maximum compiled size of a regular expression. Services can supply expressions in their
/// routing tags, so this limits the memory and time that one of them can cost the load balancer.
const PATTERN_BYTES_MAX: usize = 256 * 1024;
/// The maximum length of the result of a regex replacement. The replacement string can come from a
/// service's tag, and the input from a client's request. Without a limit, the result could be as
/// long as the product of their lengths.
pub(super) const REPLACED_BYTES_MAX: usize = 256 * 1024;
/// Limits the number of matches in one replacement, since finding each may scan the whole input.
const MATCHES_MAX: usize = 256;
