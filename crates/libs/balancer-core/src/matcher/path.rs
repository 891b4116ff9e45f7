//! Normalizes the different spellings of a URL path, so that none of them can bypass a rule.
//!
//! Each of these functions builds on the one before:
//! 1. `recoded` changes only the percent-encoding.
//! 2. `normalized` also resolves `.`, `..` and backslashes.
//! 3. `canonical` also puts escapes in upper case, so that paths can be compared.
//! 4. `readings` lists what applications might make of the canonical path.
//!
//! Source: RFC 3986, sections 2.3, 5.2.4 and 6.2.2.

use std::borrow::Cow;
use std::collections::BTreeSet;

/// The characters that separate the segments of a path. Some applications read `\` as `/`.
const SEPARATORS: [char; 2] = ['/', '\\'];

/// Decodes unnecessary escapes, turns backslashes into slashes, and resolves `.` and `..`.
/// Repeated slashes are kept.
pub fn normalized(path: &str) -> Cow<'_, str> {
    if is_plain(path) {
        path.into()
    } else {
        without_dots(&recoded(path, is_unreserved)).into()
    }
}

/// Returns true if [`normalized`] changes the structure of a path: it resolves a `.` or `..`, turns
/// a backslash into a slash, or adds the leading slash. Changes to the percent-encoding alone do
/// not count.
pub fn has_dots(path: &str) -> bool {
    !is_plain(path) && normalized(path) != recoded(path, is_unreserved)
}

/// Returns the form in which paths are compared: normalized, with escapes in upper case.
pub fn canonical(path: &str) -> String {
    let normal = normalized(path);
    let mut canonical = String::with_capacity(normal.len());
    let mut hex_digits_left = 0_u8;
    for character in normal.chars() {
        if hex_digits_left > 0 {
            canonical.push(character.to_ascii_uppercase());
            hex_digits_left -= 1;
        } else {
            canonical.push(character);
        }
        if character == '%' {
            hex_digits_left = 2;
        }
    }
    canonical
}

/// Returns the canonical form of a path prefix. Its last segment may be incomplete, so `/.` is not
/// resolved: it has to match `/.git`.
pub fn canonical_prefix(prefix: &str) -> String {
    // A temporary letter keeps the last segment from being read as `.` or `..`.
    let mut extended = canonical(&format!("{prefix}x"));
    extended.pop();
    extended
}

/// Replaces each run of slashes in a path with a single slash.
pub fn merged(path: &str) -> String {
    let mut merged = String::new();
    for character in path.chars() {
        let is_repeated_slash = character == '/' && merged.ends_with('/');
        if !is_repeated_slash {
            merged.push(character);
        }
    }
    merged
}

/// Decodes `%2F` and `%5C` in a path. Returns `None` if the path contains neither.
pub fn with_slashes(path: &str) -> Option<String> {
    let decoded = recoded(path, |byte| b"/\\".contains(&byte));
    if decoded.matches(SEPARATORS).count() > path.matches(SEPARATORS).count() {
        Some(decoded)
    } else {
        None
    }
}

/// Calls `decide` for each way in which an application might interpret a normalized path. Returns
/// the common result, or `None` if the results differ.
pub fn in_all_readings<T: PartialEq>(path: &str, decide: impl Fn(&str) -> T) -> Option<T> {
    if is_plain(path) {
        return Some(decide(path));
    }
    let mut decisions = readings(path).into_iter().map(|reading| decide(&reading));
    let first = decisions.next()?;
    if decisions.any(|other| other != first) {
        return None;
    }
    Some(first)
}

/// Returns the ways in which an application might interpret a path. Applications drop
/// `;parameters`, decode `%2F`, merge slashes and resolve dots, and each does so in its own order.
fn readings(path: &str) -> BTreeSet<String> {
    let steps: [fn(&str) -> String; 6] = [
        // A backend may simplify the path before it decodes the `%` escapes. This first step
        // imitates that: it drops `;parameters`, merges slashes and resolves dots.
        |path| without_dots(&merged(&without_parameters(path))),
        // Decoding the `%` escapes can reveal a new `;`, `/` or `..`. So after decoding, drop
        // `;parameters`, merge slashes and resolve dots again. These are separate steps, because a
        // backend may perform only some of them.
        |path| recoded(path, |byte| byte.is_ascii_graphic()),
        without_parameters,
        merged,
        without_dots,
        // `merged` appears both before and after `without_dots`, because a backend may merge
        // slashes before or after it resolves `..`. `/a//../b` becomes `/b` in the first case, and
        // `/a/b` in the second.
        merged,
    ];
    // A backend may skip any of the transformations in `steps`. To cover each path that it could
    // end up with, collect the results both with and without each transformation.
    let mut readings = BTreeSet::from([canonical(path)]);
    for step in steps {
        let derived: Vec<String> = readings.iter().map(|reading| step(reading)).collect();
        readings.extend(derived);
    }
    readings
}

/// Returns true if a path needs no normalization, and every application interprets it alike.
fn is_plain(path: &str) -> bool {
    let is_usual = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'%' | b'\\' | b';');
    let bytes = path.as_bytes();
    // `*`, as in `OPTIONS *`, is not a real path, so there is nothing to normalize.
    if path == "*" {
        return true;
    }
    path.starts_with('/')
        && bytes.iter().all(is_usual)
        && !bytes.windows(2).any(|pair| matches!(pair, b"//" | b"/."))
}

/// True for the characters that never need an escape in a URL.
fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

/// Decodes the escapes whose byte `decodes` accepts, and escapes the bytes that are not allowed in
/// a path. A stray `%` is escaped too, so that decoding cannot produce a new escape.
fn recoded(path: &str, decodes: fn(u8) -> bool) -> String {
    let mut text = String::new();
    let mut rest = path.as_bytes();
    while let [byte, after_byte @ ..] = rest {
        if let [b'%', high, low, after_escape @ ..] = rest
            && let Some(high_value) = hex_value(*high)
            && let Some(low_value) = hex_value(*low)
        {
            let value = high_value * 16 + low_value;
            if decodes(value) {
                text.push(value.into())
            } else {
                text.extend(['%', char::from(*high), char::from(*low)])
            }
            rest = after_escape;
            continue;
        }
        if byte.is_ascii_graphic() && *byte != b'%' {
            text.push((*byte).into())
        } else {
            text += &format!("%{byte:02X}")
        }
        rest = after_byte;
    }
    text
}

fn hex_value(digit: u8) -> Option<u8> {
    u8::try_from(char::from(digit).to_digit(16)?).ok()
}

/// Removes the `;parameters` from each segment: `/a;b=1/c` becomes `/a/c`.
fn without_parameters(path: &str) -> String {
    let names: Vec<&str> = path
        .split(SEPARATORS)
        .filter_map(|segment| segment.split(';').next())
        .collect();
    names.join("/")
}

/// Resolves the segments `.` and `..`. The result always starts with a slash.
fn without_dots(path: &str) -> String {
    let mut kept = Vec::new();
    let mut ends_with_dots = false;
    let relative = path.strip_prefix(SEPARATORS).unwrap_or(path);
    for segment in relative.split(SEPARATORS) {
        ends_with_dots = matches!(segment, "." | "..");
        match segment {
            "." => {}
            ".." => {
                kept.pop();
            }
            name => kept.push(name),
        }
    }
    // A path that ends in `.` or `..` refers to a directory, so it keeps a trailing slash.
    if ends_with_dots {
        kept.push("");
    }
    format!("/{}", kept.join("/"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn normalizing_keeps_slashes_and_needed_escapes() {
        for (path, expected) in [
            ("/fit/https://example.org/a", "/fit/https://example.org/a"),
            ("//a/./b/../c/..", "//a/"),
            ("/a//../b", "/a/b"),
            ("/%61%2f%2e%2E/ü", "/a%2f../%C3%BC"),
            ("/a\\%2e%2e/b", "/b"),
            ("/%%361", "/%2561"),
            ("*", "*"),
        ] {
            assert_eq!(normalized(path), expected);
        }
        assert_eq!(canonical("/a%2fb"), "/a%2Fb");
        assert!(has_dots("/a/%2e/b") && !has_dots("/%7e//.a"));
    }

    #[test]
    fn no_spelling_hides_a_prefix() {
        let is_closed = |path: &str| path.starts_with("/p/admin");
        for path in [
            "/p//admin",
            "/p;a/admin",
            "/p%2fadmin",
            "/p/x/..;/admin",
            "/p%2F%2F..%2F%2Fadmin",
        ] {
            assert_eq!(in_all_readings(path, is_closed), None, "{path}");
        }
        assert_eq!(in_all_readings("/p/admin//a%2Fb;c", is_closed), Some(true));
        assert_eq!(in_all_readings("/q//a%2Fb;c", is_closed), Some(false));
    }

    proptest! {
        #[test]
        fn a_path_is_normal_after_one_pass(path in r"(/|\\|\.|%|2e|2F|5c|;|a|ü| ){0,16}") {
            let once = normalized(&path);
            prop_assert_eq!(&normalized(&once), &once);
            prop_assert!(once.starts_with('/') && !has_dots(&once));
            prop_assert!(readings(&once).contains(&merged(&canonical(&path))));
        }
    }
}
