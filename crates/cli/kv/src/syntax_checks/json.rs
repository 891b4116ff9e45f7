//! Converts the lenient JSON of configuration files to strict JSON. .NET allows comments, and a
//! comma after the last item.
//!
//! Source: the documentation of `System.Text.Json`, "How to allow some kinds of invalid JSON".

/// Turns JSON that may have comments and trailing commas into strict JSON. Both are replaced with
/// spaces, so that the positions in error messages stay correct.
///
/// In ordinary JSON, a trailing comma is a typo, and must stay in the text so that the parser
/// reports it. We remove trailing commas only if the file seems to be written for a lenient parser,
/// such as that of .NET. We assume so if the file contains a comment, which strict JSON forbids, or
/// if `is_settings` says that it has a name like `appsettings.json`.
pub(super) fn to_strict(text: &str, is_settings: bool) -> String {
    let mut bytes = text.as_bytes().to_vec();
    let mut at = 0;
    let mut is_lenient = is_settings;
    // The last byte that was not whitespace or in a comment. It starts as `[`, so that a comma at
    // the very beginning of the text is not taken for a comma after an item.
    let mut previous = b'[';
    // The position of a comma that is a trailing one if a closing bracket comes next.
    let mut pending_comma = None;
    let mut trailing_commas = Vec::new();
    while let Some(&byte) = bytes.get(at) {
        // Inside a multi-byte character `rest` is empty, which is fine: no comment starts there.
        let rest = text.get(at..).unwrap_or_default();
        if let Some(length) = comment_length(rest) {
            blank_out(&mut bytes[at..at + length]);
            at += length;
            is_lenient = true;
            continue;
        }
        if !byte.is_ascii_whitespace() {
            if matches!(byte, b']' | b'}')
                && let Some(comma) = pending_comma
            {
                trailing_commas.push(comma);
            }
            let is_comma_after_item = byte == b',' && !matches!(previous, b'[' | b'{');
            pending_comma = is_comma_after_item.then_some(at);
            previous = byte;
        }
        at += if byte == b'"' { string_length(rest) } else { 1 };
    }
    if is_lenient {
        for position in trailing_commas {
            bytes[position] = b' ';
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Overwrites a comment with spaces, but keeps its line breaks.
fn blank_out(comment: &mut [u8]) {
    for byte in comment {
        if *byte != b'\n' {
            *byte = b' ';
        }
    }
}

/// Returns the length of the comment at the start of `text`, if there is one.
fn comment_length(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    let inner_bytes = text.strip_prefix("/*")?.find("*/")?;
    Some("/*".len() + inner_bytes + "*/".len())
}

/// Returns the length of the string at the start of `text`, including both quotes.
fn string_length(text: &str) -> usize {
    let mut is_escaped = false;
    for (at, byte) in text.bytes().enumerate().skip(1) {
        if is_escaped {
            is_escaped = false;
        } else if byte == b'\\' {
            is_escaped = true;
        } else if byte == b'"' {
            return at + 1;
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::to_strict;

    proptest! {
        #[test]
        fn only_comments_go(value in r#"[/*"\\,\]é ]{0,9}"#, note in r#"[/",\]é]{0,9}"#) {
            let text = format!("[ // {note}\n{}, /*{note}*/ ]", json!(value));
            let strict = to_strict(&text, false);
            prop_assert_eq!(strict.len(), text.len());
            prop_assert_eq!(serde_json::from_str::<Value>(&strict).unwrap(), json!([value]));
            prop_assert_eq!(to_strict(&value, true).len(), value.len());
        }
    }
}
