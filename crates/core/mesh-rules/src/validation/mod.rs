//! Validates a configuration entry in isolation. The module `write` then checks it against the
//! other entries.
//!
//! Source of the messages: recordings config_entry/, random/config_entry*.

mod defaults;
mod error;
mod gateways;
mod http;
mod intentions;
mod routing;
mod stored_only;

use tribune_mesh_model::EntryRow;
use tribune_mesh_model::entry::Entry;

pub use self::error::InvalidEntry;
pub(crate) use self::error::require;
use crate::OVER_LIMIT;
use crate::warnings::Restriction;

/// The maximum size of an entry as JSON. This fits the intentions of several thousand callers, and
/// the entry still fits into one entry of the Raft log.
const ENTRY_BYTES_MAX: usize = 480 << 10;
/// The maximum number of pairs in an entry's `Meta`.
/// Source: Consul 2.1 documentation, "Service defaults configuration reference".
const META_PAIRS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;

/// Validates a configuration entry without regard to other entries. `row` must be the serialized
/// form of `entry`.
///
/// # Errors
/// Returns the first rule that the entry breaks.
pub fn validate(entry: &Entry, row: &EntryRow) -> Result<(), InvalidEntry> {
    check_size_and_names(entry, row)?;
    if let Some(restriction) = Restriction::of_entry(entry) {
        return Err(InvalidEntry(restriction.to_string()));
    }
    match entry {
        Entry::ServiceDefaults(entry) => defaults::service_defaults(entry),
        Entry::ProxyDefaults(entry) => defaults::proxy_defaults(entry),
        Entry::Mesh(entry) => defaults::mesh(entry),
        Entry::ServiceIntentions(entry) => intentions::validate(entry),
        Entry::ServiceResolver(entry) => routing::resolver(entry),
        Entry::ServiceSplitter(entry) => routing::splitter(entry),
        Entry::ServiceRouter(entry) => routing::router(entry),
        Entry::IngressGateway(entry) => gateways::ingress(entry),
        Entry::TerminatingGateway(entry) => gateways::terminating(entry),
        other => stored_only::validate(other),
    }
}

/// Checks the rules that all kinds of entries share: the limits on size, names and `Meta`.
fn check_size_and_names(entry: &Entry, row: &EntryRow) -> Result<(), InvalidEntry> {
    require!(
        row.json.expose().len() <= ENTRY_BYTES_MAX,
        "the entry is larger than {ENTRY_BYTES_MAX} bytes, {OVER_LIMIT}"
    );
    require!(!row.name.is_empty(), "Name is required");
    // `links` holds the names of the services that the entry refers to.
    for name in row.links.iter().chain([&row.name]) {
        require!(
            name.len() <= NAME_BYTES_MAX,
            "a name is longer than {NAME_BYTES_MAX} bytes, {OVER_LIMIT}"
        );
        require!(
            !name.contains(char::is_control),
            "the name {name:?} contains a control character"
        );
    }
    require!(
        entry.meta().is_none_or(|meta| meta.len() <= META_PAIRS_MAX),
        "Meta exceeds maximum element count {META_PAIRS_MAX}"
    );
    Ok(())
}
