//! Which characters are escaped for a terminal.

use std::borrow::Cow;

use tribune_api::visible::{bytes, json, line, text};

#[test]
fn control_characters_are_escaped() {
    assert_eq!(
        line("\u{1b}[2J\u{9b}all\npassing\u{202e}"),
        "\\u{1b}[2J\\u{9b}all\\npassing\\u{202e}"
    );
    assert_eq!(text("a\tb\nc\r\nd\re\u{7}"), "a\tb\nc\r\nd\\re\\u{7}");
    assert_eq!(bytes(b"a\xff\x1b[m\n"), "a\\xff\\u{1b}[m\n");
    assert_eq!(
        json("{\"a\": \"\u{9b}\u{7f}\"\n}"),
        "{\"a\": \"\\u009b\\u007f\"\n}"
    );
}

#[test]
fn other_characters_stay() {
    for plain in ["", "web-1 (10.0.0.1)", "Grüße, 世界 🎉", "C:\\x \"quoted\""] {
        assert!(matches!(line(plain), Cow::Borrowed(same) if same == plain));
        assert_eq!(bytes(plain.as_bytes()), plain);
    }
}
