//! Validates the names of new keys. Existing keys and restored keys may have any name.

/// Returns the error message for an invalid key name, or `None` if the name is valid.
pub fn key_complaint(sent: &[u8]) -> Option<&'static str> {
    if sent.starts_with(b" ") || sent.ends_with(b" ") {
        Some(SURROUNDING_SPACES)
    } else if sent
        .split(|byte| *byte == b'/')
        .any(|segment| segment == b"..")
    {
        Some(PARENT_SEGMENT)
    } else {
        None
    }
}

/// The error message for a key that starts or ends with a space. Source: Consul's behaviour, as
/// recorded in transcripts/kv/names.txt.
const SURROUNDING_SPACES: &str = "invalid key name, leading/trailing spaces are not allowed";
const PARENT_SEGMENT: &str = "invalid key name, '..' segments are not allowed";
