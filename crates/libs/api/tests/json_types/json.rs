//! JSON is written as Go writes it.

use bytes::Bytes;
use proptest::prelude::*;
use serde::Serialize as _;
use serde_json::json;
use tribune_api::json::{Base64, Layout, decode_base64, to_json};

#[test]
fn html_characters_and_line_separators_are_escaped() {
    let found = to_json("a<b>&\u{2028}é\"", Layout::Compact);
    assert_eq!(
        String::from_utf8_lossy(&found),
        r#""a\u003cb\u003e\u0026\u2028é\"""#
    );
}

#[test]
fn pretty_output_indents_by_four_and_ends_with_a_newline() {
    let found = to_json(&json!({"a":[1,{}],"b":[]}), Layout::Pretty);
    let expected = "{\n    \"a\": [\n        1,\n        {}\n    ],\n    \"b\": []\n}\n";
    assert_eq!(String::from_utf8_lossy(&found), expected);
}

#[test]
fn floats_print_as_go_prints_them() {
    let found = to_json(&[0.0, 1.5, -2.0, 1e-5, 1e-7, 1e300], Layout::Compact);
    assert_eq!(
        String::from_utf8_lossy(&found),
        "[0,1.5,-2,0.00001,1e-7,1e300]"
    );
}

#[test]
fn bytes_are_base64_and_no_bytes_are_null() {
    let some = Base64(Bytes::from_static(b"8080"));
    assert_eq!(to_json(&some, Layout::Compact), b"\"ODA4MA==\"");
    assert_eq!(to_json(&Base64::default(), Layout::Compact), b"null");
    let refused = decode_base64("not base64!");
    assert_eq!(refused, Err("illegal base64 data at input byte 3".into()));
}

proptest! {
    #[test]
    fn every_string_survives_writing_and_reading(text: String, pretty: bool) {
        let layout = if pretty { Layout::Pretty } else { Layout::Compact };
        let written = to_json(&json!({ "k": text }), layout);
        let read: serde_json::Value = serde_json::from_slice(&written).unwrap();
        prop_assert_eq!(read, json!({ "k": text }));
    }

    #[test]
    fn the_layout_is_that_of_serde_json(text in r#"[a"\\\[\]{},: ]{0,12}"#) {
        let value = json!({ &text: [text, [], {}, [[-1.5]], { "b": null }], "c": true });
        let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
        let mut expected = serde_json::Serializer::with_formatter(Vec::new(), formatter);
        value.serialize(&mut expected).unwrap();
        let found = to_json(&value, Layout::Pretty);
        prop_assert_eq!(found.trim_ascii_end(), expected.into_inner());
    }

    #[test]
    fn every_value_survives_base64(bytes: Vec<u8>) {
        let value = Base64(Bytes::from(bytes));
        let written = to_json(&value, Layout::Compact);
        let read: Base64 = serde_json::from_slice(&written).unwrap();
        prop_assert_eq!(read, value);
    }
}
