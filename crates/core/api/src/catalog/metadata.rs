//! The rules for metadata of nodes and services: its size and its characters.
//! Invariant: a complaint about a pair names the pair.

use crate::catalog::TextMap;

/// Pairs of one node or service, and bytes of their keys and values.
///
/// Source: transcripts agent/registration.txt; Consul 2.1 documentation, service metadata.
pub const META_PAIRS_MAX: usize = 64;
pub const META_KEY_BYTES_MAX: usize = 128;
pub const META_VALUE_BYTES_MAX: usize = 512;
const RESERVED: &str = "consul-";

/// The first mistake in the metadata, if any, with the text that clients match.
///
/// Source: transcripts agent/registration.txt, config/validate.txt.
pub fn complaint(meta: &TextMap) -> Option<String> {
    if meta.len() > META_PAIRS_MAX {
        return Some(format!(
            "Node metadata cannot contain more than {META_PAIRS_MAX} key/value pairs"
        ));
    }
    meta.iter().find_map(|(key, value)| {
        let why = pair_complaint(key, value)?;
        Some(format!(
            "Couldn't load metadata pair ('{key}', '{value}'): {why}"
        ))
    })
}

fn pair_complaint(key: &str, value: &str) -> Option<String> {
    let is_plain = |symbol: char| symbol.is_ascii_alphanumeric() || matches!(symbol, '-' | '_');
    if key.is_empty() {
        Some("Key cannot be blank".to_owned())
    } else if !key.chars().all(is_plain) {
        Some("Key contains invalid characters".to_owned())
    } else if key.len() > META_KEY_BYTES_MAX {
        Some(format!(
            "Key is too long (limit: {META_KEY_BYTES_MAX} characters)"
        ))
    } else if key.starts_with(RESERVED) {
        Some(format!(
            "Key prefix '{RESERVED}' is reserved for internal use"
        ))
    } else if value.len() > META_VALUE_BYTES_MAX {
        Some(format!(
            "Value is too long (limit: {META_VALUE_BYTES_MAX} characters)"
        ))
    } else {
        None
    }
}
