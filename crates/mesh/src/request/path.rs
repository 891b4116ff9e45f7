//! The spellings of a path, so that none of them gets past a rule.
//!
//! Source: RFC 3986, sections 2.3, 5.2.4 and 6.2.2.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// With all that is not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ');

/// The path that the application gets: without needless escapes, backslashes, `//`, `.` and `..`.
pub fn normalized(path: &str) -> Cow<'_, str> {
    if is_plain(path) {
        return path.into();
    }
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    let ascii = utf8_percent_encode(path, ESCAPED).to_string();
    without_dots(&unescaped(&ascii, is_unreserved), |segment| segment).into()
}

/// What else an application may make of a normalized path. Some decode `%2F`, some resolve dots
/// after that, and some drop `;parameters`.
pub fn other_readings(path: &str) -> Vec<String> {
    if is_plain(path) {
        return Vec::new();
    }
    let decoded = unescaped(path, |byte| byte.is_ascii_graphic());
    let bare: fn(&str) -> &str = |segment| segment.split(';').next().unwrap_or_default();
    let bare_first = unescaped(&without_dots(path, bare), |byte| byte.is_ascii_graphic());
    vec![
        without_dots(&decoded, |it| it),
        without_dots(&decoded, bare),
        without_dots(&bare_first, |it| it),
        decoded,
    ]
}

/// The path with `%2F` and `%5C` decoded; none if it has neither.
pub fn with_slashes(path: &str) -> Option<String> {
    let decoded = unescaped(path, |byte| b"/\\".contains(&byte));
    (decoded.matches(['/', '\\']).count() > path.matches(['/', '\\']).count()).then_some(decoded)
}

fn is_plain(path: &str) -> bool {
    path.starts_with('/')
        && !path.contains(['%', '\\', ';'])
        && path.bytes().all(|byte| byte.is_ascii_graphic())
        && !path.contains("//")
        && !path.contains("/.")
}

/// A stray `%` is escaped, so that decoding cannot complete a new escape.
fn unescaped(path: &str, decodes: fn(u8) -> bool) -> String {
    let mut parts = path.split('%');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let escape = part.split_at_checked(2).filter(|(digits, _)| !digits.starts_with('+'));
        let escape =
            escape.and_then(|(digits, rest)| Some((u8::from_str_radix(digits, 16).ok()?, rest)));
        let (byte, rest) = escape.unwrap_or((b'%', part));
        match decodes(byte) {
            true => text.push(byte.into()),
            false => text += &format!("%{byte:02X}"),
        }
        text += rest;
    }
    text
}

fn without_dots(path: &str, name_of: fn(&str) -> &str) -> String {
    let (mut kept, mut ends_with_slash) = (Vec::new(), false);
    for segment in path.split(['/', '\\']).map(name_of) {
        ends_with_slash = ["", ".", ".."].contains(&segment);
        match segment {
            "" | "." => {}
            ".." => drop(kept.pop()),
            name => kept.push(name),
        }
    }
    kept.extend(ends_with_slash.then_some(""));
    format!("/{}", kept.join("/"))
}
