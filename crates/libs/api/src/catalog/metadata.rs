//! The rules for metadata of nodes and services: its size and its characters.
//! Invariant: an error message about a key/value pair quotes that pair.

use crate::catalog::TextMap;

/// The limits on the metadata of one node or service: the number of key/value pairs, and the
/// size of each key and value.
///
/// Source: Consul's behaviour, as recorded in transcripts agent/registration.txt; Consul 2.1
/// documentation, service metadata.
pub const META_PAIRS_MAX: usize = 64;
pub const META_KEY_BYTES_MAX: usize = 128;
pub const META_VALUE_BYTES_MAX: usize = 512;
const RESERVED_PREFIX: &str = "consul-";

/// Validates metadata, and returns the message for the first error. Clients match these messages.
///
/// Source: Consul's behaviour, as recorded in transcripts agent/registration.txt,
/// config/validate.txt.
pub fn complaint(meta: &TextMap) -> Option<String> {
    if meta.len() > META_PAIRS_MAX {
        return Some(format!(
            "Node metadata cannot contain more than {META_PAIRS_MAX} key/value pairs"
        ));
    }
    meta.iter().find_map(|(key, value)| {
        let reason = pair_error(key, value)?;
        Some(format!(
            "Couldn't load metadata pair ('{key}', '{value}'): {reason}"
        ))
    })
}

fn pair_error(key: &str, value: &str) -> Option<String> {
    let is_plain = |symbol: char| symbol.is_ascii_alphanumeric() || matches!(symbol, '-' | '_');
    if key.is_empty() {
        Some("Key cannot be blank".to_owned())
    } else if !key.chars().all(is_plain) {
        Some("Key contains invalid characters".to_owned())
    } else if key.len() > META_KEY_BYTES_MAX {
        Some(format!(
            "Key is too long (limit: {META_KEY_BYTES_MAX} characters)"
        ))
    } else if key.starts_with(RESERVED_PREFIX) {
        Some(format!(
            "Key prefix '{RESERVED_PREFIX}' is reserved for internal use"
        ))
    } else if value.len() > META_VALUE_BYTES_MAX {
        Some(format!(
            "Value is too long (limit: {META_VALUE_BYTES_MAX} characters)"
        ))
    } else {
        None
    }
}
