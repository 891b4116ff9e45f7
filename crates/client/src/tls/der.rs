//! A minimal DER parser and encoder, for the parts of certificates and keys that the `tls` module
//! rewrites. Validating certificates is left to webpki.
//!
//! Source: ITU-T X.690, sections 8.1 and 10.1.

/// The DER tag of a `SEQUENCE`, which is a list of elements.
pub(super) const SEQUENCE: u8 = 0x30;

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
    let mut all = Vec::new();
    while let [tag, rest @ ..] = bytes {
        let (head, length) = match rest {
            [length @ ..=0x7f, ..] => (2, u16::from(*length)),
            [0x81, length, ..] => (3, u16::from(*length)),
            [0x82, high, low, ..] => (4, u16::from_be_bytes([*high, *low])),
            _ => return None,
        };
        let (whole, rest) = bytes.split_at_checked(head + usize::from(length))?;
        all.push(Element {
            tag: *tag,
            content: whole.get(head..)?,
            whole,
        });
        bytes = rest;
    }
    Some(all)
}

/// Parses `bytes` as exactly one `SEQUENCE`, and returns the elements in it.
pub(super) fn sequence(bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    match *elements(bytes)? {
        [
            Element {
                tag: SEQUENCE,
                content,
                ..
            },
        ] => elements(content),
        _ => None,
    }
}

/// Encodes a DER element whose content is the concatenation of `parts`. Returns `None` if the
/// content is larger than 64 KiB.
pub(super) fn element(tag: u8, parts: &[&[u8]]) -> Option<Vec<u8>> {
    let content = parts.concat();
    let length = u16::try_from(content.len()).ok()?;
    let [high, low] = length.to_be_bytes();
    let head: &[u8] = match length {
        ..=0x7f => &[tag, low],
        0x80..=0xff => &[tag, 0x81, low],
        _ => &[tag, 0x82, high, low],
    };
    Some([head, &content].concat())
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
