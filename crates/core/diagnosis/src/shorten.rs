//! Limits the size of a problem. Users and other programs choose its names and texts.

/// The most items of a list that a problem contains. The others are only counted.
pub(crate) const NAMES_MAX: usize = 5;
const NAME_BYTES_MAX: usize = 256;
/// The limit for a cause, an error and the output of a check.
const TEXT_BYTES_MAX: usize = 1000;

/// Marks a truncated string.
pub(crate) const ELLIPSIS: char = '…';

pub(crate) fn cut_name(name: &str) -> String {
    cut(name, NAME_BYTES_MAX)
}

pub(crate) fn cut_text(text: &str) -> String {
    cut(text, TEXT_BYTES_MAX)
}

/// Cuts a long key, and adds a hash so that it still differs from other keys.
pub(crate) fn cut_key(key: &str) -> String {
    if key.len() <= NAME_BYTES_MAX {
        return key.to_owned();
    }
    format!("{}{:016x}", cut_name(key), fnv_hash(key))
}

fn cut(text: &str, bytes_max: usize) -> String {
    match text.split_at(text.floor_char_boundary(bytes_max)) {
        (whole, "") => whole.to_owned(),
        (start, _) => format!("{start}{ELLIPSIS}"),
    }
}

/// Returns a hash of `text` that is the same on every machine and in every run.
///
/// Source: the 64-bit FNV-1a hash.
fn fnv_hash(text: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}
