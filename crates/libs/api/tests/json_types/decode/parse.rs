//! The JSON parser accepts what Go's does, and its errors have the same texts.

use proptest::prelude::*;
use serde_json::{Value, json};
use tribune_api::decode::parse::{ParseError, parse};

#[test]
fn valid_json_is_parsed() {
    for (text, expected) in [
        (
            r#" {"a":[1,-2,3.5,true,false,null,"x"]} "#,
            json!({"a":[1,-2,3.5,true,false,null,"x"]}),
        ),
        (
            "18446744073709551615",
            json!(18_446_744_073_709_551_615_u64),
        ),
        (r#""\u00e9\ud83d\ude00\n""#, json!("é😀\n")),
        (r#""\ud800x""#, json!("\u{fffd}x")),
        ("[] trailing", json!([])),
        ("{}{", json!({})),
    ] {
        assert_eq!(parse(text.as_bytes()), Ok(expected), "{text}");
    }
}

#[test]
fn invalid_utf8_in_a_string_becomes_the_replacement_character() {
    assert_eq!(parse(b"\"a\xffb\""), Ok(json!("a\u{fffd}b")));
}

#[test]
fn errors_have_the_texts_of_go() {
    for (text, expected) in [
        ("", "EOF"),
        ("  ", "EOF"),
        ("{", "unexpected EOF"),
        (
            "nonsense",
            "invalid character 'o' in literal null (expecting 'u')",
        ),
        ("x", "invalid character 'x' looking for beginning of value"),
        (
            "{a",
            "invalid character 'a' looking for beginning of object key string",
        ),
        (r#"{"a" 1}"#, "invalid character '1' after object key"),
        ("[1 2]", "invalid character '2' after array element"),
        ("-x", "invalid character 'x' in numeric literal"),
        ("\"a\nb\"", "invalid character '\\n' in string literal"),
        ("\"a\u{1}b\"", "invalid character '\\x01' in string literal"),
    ] {
        let found = parse(text.as_bytes()).map_err(|error| error.to_string());
        assert_eq!(found, Err(expected.to_owned()), "{text}");
    }
}

#[test]
fn nesting_past_the_bound_is_refused_and_not_a_crash() {
    let deep = "[".repeat(100_000);
    assert_eq!(parse(deep.as_bytes()), Err(ParseError::TooDeep));
}

proptest! {
    #[test]
    fn no_bytes_make_the_parser_panic(bytes: Vec<u8>) {
        let _ = parse(&bytes);
    }

    #[test]
    fn json_like_text_agrees_with_serde_json(text in r#"[\[\]{}:,"a0-9.e\-\\u tn]{0,24}"#) {
        if let Ok(expected) = serde_json::from_str::<Value>(&text) {
            prop_assert_eq!(parse(text.as_bytes()), Ok(expected));
        }
    }
}
