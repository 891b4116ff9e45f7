//! Translates the tags of one instance, in the syntax of Fabio or Traefik, into routes. The routing
//! table later resolves the names in them, and decides which hosts a service may claim.
//! Invariant: every option is either used or reported in a warning. If an option that may protect a
//! route cannot be used, that route is closed: it answers 503.

mod fabio;
mod reader;
mod traefik;

use self::reader::Reader;
pub use self::reader::{PatternBudget, ROUTING_TAG_BYTES_MAX, TAG_PATTERNS_MAX};
use crate::model::{Declarations, Effect, Problem};
use crate::settings::{Settings, TagSettings};

/// Returns the routes, middlewares and Traefik services that the tags of one instance declare.
///
/// # Errors
/// Fails if the regular expressions in the tags need more memory than `budget` allows.
pub fn read(
    service: &str,
    tags: &[String],
    settings: &Settings,
    budget: PatternBudget<'_>,
) -> Result<Declarations, Problem> {
    let reader = Reader::new(service, settings, budget);
    let mut declared = Declarations::default();
    let routing_tag_count = tags
        .iter()
        .filter(|tag| is_routing_tag(tag, &settings.tags))
        .count();
    if routing_tag_count > ROUTING_TAGS_MAX {
        // There are too many routing tags, so ignore all of them. Using only the first ones could
        // expose a route whose authentication or allow list is in a later tag.
        warn_of_limit(&reader, "routing tags", ROUTING_TAGS_MAX);
    } else if service.len() > SERVICE_NAME_BYTES_MAX {
        warn_of_limit(
            &reader,
            "bytes in the name of the service",
            SERVICE_NAME_BYTES_MAX,
        );
    } else {
        declared.routes = fabio::read(&reader, tags);
        traefik::read(&reader, tags, &mut declared);
    }
    reader.finish(declared)
}

/// Warns that all routing tags are ignored, because the instance has more than `max` of `what`.
fn warn_of_limit(reader: &Reader<'_>, what: &'static str, max: usize) {
    let no_subject = "";
    reader.warn(no_subject, Problem::TooMany { what, max }, Effect::Dropped);
}

/// True if any of the tags starts with Fabio's or Traefik's prefix.
pub fn has_routing_tags(tags: &[String], settings: &Settings) -> bool {
    tags.iter().any(|tag| is_routing_tag(tag, &settings.tags))
}

fn is_routing_tag(tag: &str, settings: &TagSettings) -> bool {
    fabio::without_prefix(tag, settings).is_some()
        || traefik::without_prefix(tag, settings).is_some()
}

/// Limits the routing tags of one instance, and thus the time to process a change of one service.
pub const ROUTING_TAGS_MAX: usize = 1024;
/// Limits the length of a service's name, since each of its routes and warnings stores a copy.
const SERVICE_NAME_BYTES_MAX: usize = 1024;
