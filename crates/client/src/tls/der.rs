//! A minimal DER parser and encoder, for the parts of certificates and keys that the `tls` module
//! rewrites. Validating certificates is left to webpki.
//!
//! An element is a tag byte, a length, and the content. A length of up to 127 is a single byte. A
//! greater length follows a marker byte, which says how many bytes the length takes.
//!
//! Source: ITU-T X.690, sections 8.1 and 10.1.

/// The DER tag of a `SEQUENCE`, which is a list of elements.
pub(super) const SEQUENCE: u8 = 0x30;
/// The greatest content length that DER encodes in a single byte. A greater length is preceded by a
/// marker byte, which says how many bytes the length takes.
const SHORT_LENGTH_MAX: u8 = 0x7f;
/// The marker before a length that takes one byte.
const ONE_LENGTH_BYTE: u8 = 0x81;
/// The marker before a length that takes two bytes.
const TWO_LENGTH_BYTES: u8 = 0x82;

#[derive(Clone, Copy, Debug)]
pub(super) struct Element<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The complete encoding of the element, including its tag and length.
    pub whole: &'a [u8],
}

/// Splits `bytes` into consecutive DER elements. Returns `None` if an element is truncated or
/// larger than 64 KiB.
pub(super) fn elements(mut bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut parsed = Vec::new();
    while let [tag, after_tag @ ..] = bytes {
        let (header_bytes, length) = match after_tag {
            [length, ..] if *length <= SHORT_LENGTH_MAX => (2, u16::from(*length)),
            [ONE_LENGTH_BYTE, length, ..] => (3, u16::from(*length)),
            [TWO_LENGTH_BYTES, high, low, ..] => (4, u16::from_be_bytes([*high, *low])),
            _ => return None,
        };
        let (whole, rest) = bytes.split_at_checked(header_bytes + usize::from(length))?;
        parsed.push(Element {
            tag: *tag,
            content: whole.get(header_bytes..)?,
            whole,
        });
        bytes = rest;
    }
    Some(parsed)
}

/// Parses `bytes` as exactly one `SEQUENCE`, and returns the elements in it.
pub(super) fn sequence(bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    match elements(bytes)?.as_slice() {
        [only] if only.tag == SEQUENCE => elements(only.content),
        _ => None,
    }
}

/// Encodes a DER element whose content is the concatenation of `parts`. Returns `None` if the
/// content is larger than 64 KiB.
pub(super) fn element(tag: u8, parts: &[&[u8]]) -> Option<Vec<u8>> {
    let content = parts.concat();
    let length = u16::try_from(content.len()).ok()?;
    let [high, low] = length.to_be_bytes();
    let header: &[u8] = match high {
        0 if low <= SHORT_LENGTH_MAX => &[tag, low],
        0 => &[tag, ONE_LENGTH_BYTE, low],
        _ => &[tag, TWO_LENGTH_BYTES, high, low],
    };
    Some([header, &content].concat())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn what_is_written_is_read(length in 0_usize..700, rest: [u8; 3]) {
            let content = vec![7; length];
            let written = element(SEQUENCE, &[&content, &rest]).unwrap();
            let read = written.repeat(2);
            let found = elements(&read).unwrap();
            prop_assert_eq!(found[0].content, [content.as_slice(), &rest].concat());
            prop_assert_eq!(found[1].whole, written);
        }

        #[test]
        fn any_bytes_are_read_or_refused(mut bytes in prop::collection::vec(any::<u8>(), 1..9)) {
            let _ = sequence(&bytes);
            bytes[0] = SEQUENCE;
            let _ = sequence(&bytes);
        }
    }
}
