//! Text files as programs save them: in UTF-8, or in UTF-16 as Windows does, with or without a
//! byte-order mark. Other encodings cannot be told apart, so they are an error.
//! Invariant: never panics; the text has no byte-order mark.

use std::borrow::Cow;

const UTF8_BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Decodes the contents of a text file, and removes any byte-order mark.
///
/// # Errors
/// Fails if the bytes are neither valid UTF-8 nor valid UTF-16.
pub fn read(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    if let Some(rest) = bytes.strip_prefix(UTF8_BYTE_ORDER_MARK) {
        return utf8(rest);
    }
    match bytes {
        // UTF-32 in either byte order: with a byte-order mark, and then without one.
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(NotText::Utf32),
        [first, 0, 0, 0, ..] | [0, 0, 0, first, ..] if *first != 0 => Err(NotText::Utf32),
        // UTF-16 with a byte-order mark.
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a byte-order mark, a zero in the first two bytes indicates UTF-16. The files that
        // are read here start with an ASCII character, and text in UTF-8 contains no zero bytes.
        [first, 0, ..] if *first != 0 => utf16(bytes, u16::from_le_bytes),
        [0, first, ..] if *first != 0 => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }
}

/// Why a file cannot be read as text. Lines count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// The line with this number contains invalid UTF-8.
    #[error("line {0} is not in UTF-8: {ADVICE}")]
    Line(usize),
    /// The file is in UTF-16, and the line with this number contains an incomplete character.
    #[error(
        "the file is in UTF-16, but line {0} contains an incomplete character, as if the file was \
         truncated or a program added text in UTF-8: {ADVICE}"
    )]
    Utf16(usize),
    #[error("the file is in UTF-32: {ADVICE}")]
    Utf32,
}

const ADVICE: &str = "save the file as UTF-8";

fn utf8(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    std::str::from_utf8(bytes)
        .map(Cow::Borrowed)
        .map_err(|error| {
            let valid = bytes.get(..error.valid_up_to()).unwrap_or_default();
            NotText::Line(1 + valid.iter().filter(|byte| **byte == b'\n').count())
        })
}

/// Decodes UTF-16. `code_unit` combines two bytes in the file's byte order.
fn utf16(bytes: &[u8], code_unit: impl Fn([u8; 2]) -> u16) -> Result<Cow<'static, str>, NotText> {
    let error_after = |valid: &str| NotText::Utf16(1 + valid.matches('\n').count());
    let (pairs, odd_byte) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(bytes.len());
    for decoded in char::decode_utf16(pairs.iter().map(|pair| code_unit(*pair))) {
        let Ok(symbol) = decoded else {
            return Err(error_after(&text));
        };
        text.push(symbol);
    }
    if !odd_byte.is_empty() {
        return Err(error_after(&text));
    }
    Ok(Cow::Owned(text))
}
