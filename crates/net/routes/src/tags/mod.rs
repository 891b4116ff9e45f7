//! Translates the tags of one instance, in the syntax of Fabio or Traefik, into routes. The table
//! resolves their names, and decides what a service may claim.
//! Invariant: each option is used, or named in a warning. One that may protect a route and cannot
//! be used closes that route.

mod fabio;
mod reader;
mod traefik;

use self::reader::Reader;
pub use self::reader::{PatternRoom, ROUTING_TAG_BYTES_MAX, TAG_PATTERNS_MAX};
use crate::model::{Declarations, Effect, Problem};
use crate::settings::{Settings, TagSettings};

/// What the tags of one instance of a service declare.
///
/// # Errors
/// If their regular expressions do not fit into the room.
pub fn read(
    service: &str,
    tags: &[String],
    settings: &Settings,
    room: PatternRoom<'_>,
) -> Result<Declarations, Problem> {
    let reader = Reader::new(service, &settings.tags, room);
    let mut declared = Declarations::default();
    if tags
        .iter()
        .filter(|tag| is_routing_tag(tag, &settings.tags))
        .count()
        > ROUTING_TAGS_MAX
    {
        // The tags beyond the limit might protect the routes of the others.
        reader.warn(
            "",
            Problem::TooMany {
                what: "routing tags",
                max: ROUTING_TAGS_MAX,
            },
            Effect::Dropped,
        );
    } else if service.len() > SERVICE_NAME_BYTES_MAX {
        let what = "bytes in the name of the service";
        reader.warn(
            "",
            Problem::TooMany {
                what,
                max: SERVICE_NAME_BYTES_MAX,
            },
            Effect::Dropped,
        );
    } else {
        declared.routes = fabio::read(&reader, tags);
        traefik::read(&reader, tags, &mut declared);
    }
    reader.finish(declared)
}

/// False if these tags declare nothing.
pub fn has_routing_tags(tags: &[String], settings: &Settings) -> bool {
    tags.iter().any(|tag| is_routing_tag(tag, &settings.tags))
}

fn is_routing_tag(tag: &str, settings: &TagSettings) -> bool {
    fabio::without_prefix(tag, settings).is_some()
        || traefik::without_prefix(tag, settings).is_some()
}

/// For one instance. It bounds the time that a change of one service takes.
pub const ROUTING_TAGS_MAX: usize = 1024;
/// Each route and each warning has a copy of the name.
const SERVICE_NAME_BYTES_MAX: usize = 1024;
