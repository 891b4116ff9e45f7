//! Translates the tags of one instance, in the syntax of Fabio or Traefik, into routes. The table
//! resolves their names, and decides what a service may claim.
//! Invariant: each option is used, or named in a warning. One that may protect a route and cannot
//! be used closes that route.

mod fabio;
mod reader;
#[cfg(test)]
mod tests;
mod traefik;

use self::reader::Reader;
use crate::model::{Declarations, Effect, Problem};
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
        declared.routes = fabio::read(&reader, tags);
        traefik::read(&reader, tags, &mut declared);
    }
    declared.warnings = reader.into_warnings();
    declared
}

/// False if [`read`] finds nothing in these tags.
pub fn has_routing_tags(tags: &[String], settings: &Settings) -> bool {
    tags.iter().any(|tag| is_routing_tag(tag, &settings.tags))
}

fn is_routing_tag(tag: &str, settings: &TagSettings) -> bool {
    fabio::without_prefix(tag, settings).is_some()
        || traefik::without_prefix(tag, settings).is_some()
}

/// For one instance. It bounds the time that a change of one service takes.
const ROUTING_TAGS_MAX: usize = 1024;
