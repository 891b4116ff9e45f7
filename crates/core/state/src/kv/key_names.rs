//! The names that a new key may not have. Older keys, and restored ones, may have any name.

/// The reason why a key is invalid, if it is.
pub fn key_complaint(sent: &[u8]) -> Option<&'static str> {
    if sent.starts_with(b" ") || sent.ends_with(b" ") {
        Some(KEY_BLANKS)
    } else if sent
        .split(|byte| *byte == b'/')
        .any(|segment| segment == b"..")
    {
        Some(KEY_PARENTS)
    } else {
        None
    }
}

/// Source: transcripts/kv/names.txt.
const KEY_BLANKS: &str = "invalid key name, leading/trailing spaces are not allowed";
const KEY_PARENTS: &str = "invalid key name, '..' segments are not allowed";
