//! Which encodings of a text file are read, and which are refused.

use proptest::prelude::*;
use tribune_api::text::{NotText, read};

fn in_utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[test]
fn other_encodings_are_refused_with_their_line() {
    for (bytes, expected) in [
        (&b"a\nb = \"caf\xe9\""[..], NotText::Line(2)),
        (b"\xef\xbb\xbf\xff", NotText::Line(1)),
        (b"\xff\xfea", NotText::Utf16(1)),
        (b"{\0}\0\n", NotText::Utf16(1)),
        (b"\xff\xfe\n\0\x00\xd8", NotText::Utf16(2)),
        (b"\xff\xfe\0\0{\0\0\0", NotText::Utf32),
        (b"\0\0\xfe\xff\0\0\0{", NotText::Utf32),
        (b"{\0\0\0}\0\0\0", NotText::Utf32),
        (b"\0\0\0{\0\0\0}", NotText::Utf32),
    ] {
        assert_eq!(read(bytes), Err(expected), "{bytes:?}");
    }
}

proptest! {
    #[test]
    fn a_text_is_read_in_each_encoding(first in "[ -~]", rest in "\\PC{0,20}") {
        let text = first + &rest;
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.clone().into_bytes(),
            marked.clone().into_bytes(),
            in_utf16(&text, u16::to_le_bytes),
            in_utf16(&text, u16::to_be_bytes),
            in_utf16(&marked, u16::to_le_bytes),
            in_utf16(&marked, u16::to_be_bytes),
        ] {
            prop_assert_eq!(read(&bytes).unwrap(), text.as_str());
        }
    }

    #[test]
    fn any_bytes_are_read_or_refused(bytes: Vec<u8>) {
        let _ = read(&bytes);
    }
}
