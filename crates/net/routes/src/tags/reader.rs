//! What the readers of both syntaxes share: warnings, limits, and the form of a host name.

use std::cell::{Cell, RefCell};

use crate::model::{Effect, Pattern, Problem, Warning};
use crate::settings::TagSettings;

/// Collects the warnings about one instance, and counts its regular expressions.
pub(super) struct Reader<'a> {
    pub service: &'a str,
    pub settings: &'a TagSettings,
    warnings: RefCell<Vec<Warning>>,
    pattern_count: Cell<usize>,
}

impl<'a> Reader<'a> {
    pub fn new(service: &'a str, settings: &'a TagSettings) -> Reader<'a> {
        Reader { service, settings, warnings: RefCell::default(), pattern_count: Cell::new(0) }
    }

    pub fn warn(&self, subject: &str, problem: Problem, effect: Effect) {
        let (service, subject) = (self.service.to_owned(), shortened(subject));
        self.warnings.borrow_mut().push(Warning { service, subject, problem, effect });
    }

    pub fn into_warnings(self) -> Vec<Warning> {
        self.warnings.into_inner()
    }

    pub fn pattern(&self, option: &str, text: &str) -> Result<Pattern, Problem> {
        if self.pattern_count.get() == TAG_PATTERNS_MAX {
            return Err(Problem::TooMany { what: "regular expressions", max: TAG_PATTERNS_MAX });
        }
        self.pattern_count.set(self.pattern_count.get() + 1);
        Pattern::new(text).map_err(|error| invalid(option, error.to_string()))
    }
}

pub(super) fn invalid(option: &str, reason: impl Into<String>) -> Problem {
    Problem::Invalid { option: shortened(option), reason: reason.into() }
}

pub(super) fn too_long() -> Problem {
    Problem::TooMany { what: "bytes in a tag", max: ROUTING_TAG_BYTES_MAX }
}

/// A part of a tag, short enough for a log line.
pub(super) fn shortened(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).collect()
}

/// True for a host name or an IPv4 address, without a port.
pub(super) fn is_host_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_of_host_name)
}

pub(super) fn is_of_host_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-._".contains(letter)
}

/// Enough for a hundred users with their hashes.
pub(super) const ROUTING_TAG_BYTES_MAX: usize = 8 * 1024;
/// For one instance. Compiling them is the slowest part of reading tags.
pub(super) const TAG_PATTERNS_MAX: usize = 64;
const QUOTED_CHARS_MAX: usize = 200;
