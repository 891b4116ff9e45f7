//! The spellings of a path, so that none of them gets past a rule.
//!
//! Source: RFC 3986, sections 2.3, 5.2.4 and 6.2.2.

use std::borrow::Cow;
use std::collections::BTreeSet;

/// The path without needless escapes, backslashes, `.` and `..`. It still has each `//`.
pub fn normalized(path: &str) -> Cow<'_, str> {
    if is_plain(path) {
        path.into()
    } else {
        without_dots(&unescaped(path, is_unreserved)).into()
    }
}

/// True if [`normalized`] changes more than escapes.
pub fn has_dots(path: &str) -> bool {
    !is_plain(path) && normalized(path) != unescaped(path, is_unreserved)
}

/// The form in which rules and requests are compared: normalized, with escapes in upper case.
pub fn canonical(path: &str) -> String {
    let mut digits_left = 0_u8;
    let upper = |letter: char| {
        let is_digit = digits_left > 0;
        digits_left = if letter == '%' {
            2
        } else {
            digits_left.saturating_sub(1)
        };
        if is_digit {
            letter.to_ascii_uppercase()
        } else {
            letter
        }
    };
    normalized(path).chars().map(upper).collect()
}

/// The same for the start of a path, whose last segment is incomplete: `/.` stands for `/.git`.
pub fn canonical_prefix(prefix: &str) -> String {
    let mut prefix = canonical(&format!("{prefix}x"));
    prefix.pop();
    prefix
}

/// The path with one slash in place of several.
pub fn merged(path: &str) -> String {
    let mut last = ' ';
    path.chars()
        .filter(|&next| std::mem::replace(&mut last, next) != '/' || next != '/')
        .collect()
}

/// The path with `%2F` and `%5C` decoded; none if it has neither.
pub fn with_slashes(path: &str) -> Option<String> {
    let decoded = unescaped(path, |byte| b"/\\".contains(&byte));
    (decoded.matches(['/', '\\']).count() > path.matches(['/', '\\']).count()).then_some(decoded)
}

/// What `decide` says of a normalized path, whatever an application makes of that. None if the
/// readings disagree.
pub fn in_all_readings<T: PartialEq>(path: &str, decide: impl Fn(&str) -> T) -> Option<T> {
    if is_plain(path) {
        return Some(decide(path));
    }
    let mut decisions = readings(path).into_iter().map(|reading| decide(&reading));
    decisions
        .next()
        .filter(|first| decisions.all(|other| other == *first))
}

/// Applications drop `;parameters`, decode `%2F`, merge slashes and resolve dots, each in its own
/// order.
fn readings(path: &str) -> BTreeSet<String> {
    let steps: [fn(&str) -> String; 6] = [
        |path| without_dots(&merged(&without_parameters(path))),
        |path| unescaped(path, |byte| byte.is_ascii_graphic()),
        without_parameters,
        merged,
        without_dots,
        merged,
    ];
    let mut all = BTreeSet::from([canonical(path)]);
    for step in steps {
        all.extend(all.iter().map(|reading| step(reading)).collect::<Vec<_>>());
    }
    all
}

fn is_plain(path: &str) -> bool {
    let is_usual = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'%' | b'\\' | b';');
    let bytes = path.as_bytes();
    // The target of `OPTIONS *` has no other spelling.
    path == "*"
        || path.starts_with('/')
            && bytes.iter().all(is_usual)
            && !bytes.windows(2).any(|pair| matches!(pair, b"//" | b"/."))
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

/// What may not stand in a path is escaped. So is a stray `%`, so that decoding cannot complete a
/// new escape.
fn unescaped(path: &str, decodes: fn(u8) -> bool) -> String {
    let mut text = String::new();
    let mut rest = path.as_bytes();
    let digit = |byte: &u8| u8::try_from(char::from(*byte).to_digit(16)?).ok();
    while let [byte, after @ ..] = rest {
        if let [b'%', high, low, after @ ..] = rest
            && let Some(value) = digit(high)
                .zip(digit(low))
                .map(|(high, low)| high << 4 | low)
        {
            if decodes(value) {
                text.push(value.into())
            } else {
                text.extend([byte, high, low].map(|byte| char::from(*byte)))
            }
            rest = after;
            continue;
        }
        if byte.is_ascii_graphic() && *byte != b'%' {
            text.push((*byte).into())
        } else {
            text += &format!("%{byte:02X}")
        }
        rest = after;
    }
    text
}

fn without_parameters(path: &str) -> String {
    let names = path
        .split(['/', '\\'])
        .filter_map(|segment| segment.split(';').next());
    Vec::from_iter(names).join("/")
}

fn without_dots(path: &str) -> String {
    let mut kept = Vec::new();
    let mut ends_with_dots = false;
    for segment in path
        .strip_prefix(['/', '\\'])
        .unwrap_or(path)
        .split(['/', '\\'])
    {
        ends_with_dots = matches!(segment, "." | "..");
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            name => kept.push(name),
        }
    }
    kept.extend(ends_with_dots.then_some(""));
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
