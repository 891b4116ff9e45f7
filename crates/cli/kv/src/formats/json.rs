//! JSON as configuration files have it: .NET allows comments, and a comma after the last item.
//!
//! Source: the documentation of `System.Text.Json`, "How to allow some kinds of invalid JSON".

/// Replaces both by spaces, so that errors keep their positions. A trailing comma is also the most
/// common slip, so it needs a sign of such a reader: the name of the file, or a comment.
pub(super) fn to_strict(text: &str, is_settings: bool) -> String {
    let mut bytes = text.as_bytes().to_vec();
    let mut at = 0;
    let mut is_lenient = is_settings;
    let mut last = b'[';
    let mut comma = None;
    let mut trailing = Vec::new();
    while let Some(&byte) = bytes.get(at) {
        let rest = text.get(at..).unwrap_or_default();
        if let Some(length) = comment_bytes(rest) {
            bytes[at..at + length]
                .iter_mut()
                .filter(|it| **it != b'\n')
                .for_each(|it| *it = b' ');
            at += length;
            is_lenient = true;
            continue;
        }
        if !byte.is_ascii_whitespace() {
            trailing.extend(comma.filter(|_| b"]}".contains(&byte)));
            comma = (byte == b',' && !b"[{".contains(&last)).then_some(at);
            last = byte;
        }
        at += if byte == b'"' { string_bytes(rest) } else { 1 };
    }
    trailing
        .into_iter()
        .filter(|_| is_lenient)
        .for_each(|at| bytes[at] = b' ');
    String::from_utf8_lossy(&bytes).into_owned()
}

fn comment_bytes(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    Some(text.strip_prefix("/*")?.find("*/")? + 4)
}

fn string_bytes(text: &str) -> usize {
    let mut is_escaped = true;
    let is_end = |byte| {
        let was_escaped = is_escaped;
        is_escaped = !was_escaped && byte == b'\\';
        !was_escaped && byte == b'"'
    };
    text.bytes()
        .position(is_end)
        .map_or(text.len(), |at| at + 1)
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
