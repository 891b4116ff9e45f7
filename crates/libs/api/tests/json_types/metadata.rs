//! The rules for metadata, and the texts of their errors.

use proptest::prelude::*;
use tribune_api::catalog::TextMap;
use tribune_api::metadata::{META_KEY_BYTES_MAX, META_VALUE_BYTES_MAX, complaint};

fn of(key: &str, value: &str) -> TextMap {
    TextMap::from([(key.to_owned(), value.to_owned())])
}

#[test]
fn each_rule_has_its_text() {
    let long_key = "k".repeat(129);
    let long_value = "v".repeat(513);
    for (key, value, why) in [
        ("", "v", "Key cannot be blank"),
        ("bad key!", "v", "Key contains invalid characters"),
        (&long_key, "v", "Key is too long (limit: 128 characters)"),
        (
            "consul-x",
            "v",
            "Key prefix 'consul-' is reserved for internal use",
        ),
        (
            "k",
            &long_value,
            "Value is too long (limit: 512 characters)",
        ),
    ] {
        let expected = format!("Couldn't load metadata pair ('{key}', '{value}'): {why}");
        assert_eq!(complaint(&of(key, value)), Some(expected));
    }
    let pairs = |count: usize| {
        (0..count)
            .map(|at| (at.to_string(), String::new()))
            .collect()
    };
    assert_eq!(complaint(&pairs(64)), None);
    let text = "Node metadata cannot contain more than 64 key/value pairs";
    assert_eq!(complaint(&pairs(65)).as_deref(), Some(text));
}

proptest! {
    #[test]
    fn accepted_metadata_is_short_and_ascii(key: String, value: String) {
        if complaint(&of(&key, &value)).is_none() {
            prop_assert!(!key.is_empty() && key.len() <= META_KEY_BYTES_MAX);
            prop_assert!(key.is_ascii() && value.len() <= META_VALUE_BYTES_MAX);
        }
    }
}
