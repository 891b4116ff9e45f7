//! Translates the tags of one instance, in the syntax of Fabio or Traefik, into routes. The table
//! resolves their names, and decides what a service may claim.
//! Invariant: each option is used, or named in a warning. One that may protect a route and cannot
//! be used closes that route.

mod fabio;
#[cfg(test)]
mod tests;
mod traefik;

use std::cell::{Cell, RefCell};

use crate::model::{Declarations, Effect, Pattern, Problem, Warning};
use crate::settings::{Settings, TagSettings};

/// What the tags of one instance of a service declare.
pub fn read(service: &str, tags: &[String], settings: &Settings) -> Declarations {
    let reader = Reader::new(service, &settings.tags);
    let mut declared = Declarations::default();
    if tags.iter().filter(|tag| is_routing_tag(tag, &settings.tags)).count() > ROUTING_TAGS_MAX {
        // The tags beyond the limit might protect the routes of the others.
        reader.warn(
            "",
            Problem::TooMany { what: "routing tags", max: ROUTING_TAGS_MAX },
            Effect::Dropped,
        );
    } else {
        declared.routes.extend(tags.iter().filter_map(|tag| fabio::read(&reader, tag)));
        traefik::read(&reader, tags, &mut declared);
    }
    declared.warnings = reader.warnings.into_inner();
    declared
}

/// False if [`read`] finds nothing in these tags.
pub fn has_routing_tags(tags: &[String], settings: &Settings) -> bool {
    tags.iter().any(|tag| is_routing_tag(tag, &settings.tags))
}

/// Collects the warnings about one instance, and counts its regular expressions.
struct Reader<'a> {
    service: &'a str,
    settings: &'a TagSettings,
    warnings: RefCell<Vec<Warning>>,
    pattern_count: Cell<usize>,
}

impl<'a> Reader<'a> {
    fn new(service: &'a str, settings: &'a TagSettings) -> Reader<'a> {
        Reader { service, settings, warnings: RefCell::default(), pattern_count: Cell::new(0) }
    }

    fn warn(&self, subject: &str, problem: Problem, effect: Effect) {
        let (service, subject) = (self.service.to_owned(), shortened(subject));
        self.warnings.borrow_mut().push(Warning { service, subject, problem, effect });
    }

    fn pattern(&self, option: &str, text: &str) -> Result<Pattern, Problem> {
        if self.pattern_count.get() == TAG_PATTERNS_MAX {
            return Err(Problem::TooMany { what: "regular expressions", max: TAG_PATTERNS_MAX });
        }
        self.pattern_count.set(self.pattern_count.get() + 1);
        Pattern::new(text).map_err(|error| invalid(option, error.to_string()))
    }
}

fn is_routing_tag(tag: &str, settings: &TagSettings) -> bool {
    fabio::without_prefix(tag, settings).is_some()
        || traefik::without_prefix(tag, settings).is_some()
}

fn invalid(option: &str, reason: impl Into<String>) -> Problem {
    Problem::Invalid { option: shortened(option), reason: reason.into() }
}

fn too_long() -> Problem {
    Problem::TooMany { what: "bytes in a tag", max: ROUTING_TAG_BYTES_MAX }
}

/// A part of a tag, short enough for a log line.
fn shortened(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).collect()
}

/// True for a host name or an IPv4 address, without a port.
fn is_host_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_of_host_name)
}

fn is_of_host_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-._".contains(letter)
}

/// For one instance. It bounds the time that a change of one service takes.
const ROUTING_TAGS_MAX: usize = 1024;
/// Enough for a hundred users with their hashes.
const ROUTING_TAG_BYTES_MAX: usize = 8 * 1024;
/// For one instance. Compiling them is the slowest part of reading tags.
const TAG_PATTERNS_MAX: usize = 64;
const QUOTED_CHARS_MAX: usize = 200;
