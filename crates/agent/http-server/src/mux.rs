//! Finds the pattern of a path with the rules of Go's ServeMux: cleaned paths, redirects to a
//! missing slash, the longest pattern. One difference: the pattern `/` matches only that path.
//! Invariant: every path has a result, and redirects do not loop.

use std::borrow::Cow;

use foldhash::HashMap;

use super::params::decode_percent;

/// The length of an escape such as `%2F`.
const ESCAPE_BYTES: usize = 3;

/// The patterns with their numbers. One that ends with a slash also matches all paths below it.
#[derive(Debug)]
pub struct Mux {
    patterns: HashMap<String, usize>,
    /// The length of the longest pattern if all of it is escaped. No more of a path is compared.
    prefix_bytes_max: usize,
}

/// The result for a path.
#[derive(Debug, PartialEq, Eq)]
pub enum Matched {
    /// The pattern's number, and the decoded rest of the path.
    Found {
        route: usize,
        rest: Vec<u8>,
    },
    /// The encoded path that the client should request instead.
    Redirect(String),
    Unknown,
}

impl Mux {
    pub fn new<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Mux {
        let patterns: HashMap<_, _> = patterns.into_iter().map(str::to_owned).zip(0..).collect();
        let pattern_bytes_max = patterns.keys().map(String::len).max().unwrap_or_default();
        Mux { patterns, prefix_bytes_max: pattern_bytes_max * ESCAPE_BYTES }
    }

    /// Matches an encoded path. The caller has refused malformed escapes.
    pub fn find(&self, path: &str) -> Matched {
        if !path.starts_with('/') {
            return Matched::Redirect(cleaned(&format!("/{path}")).into_owned());
        }
        if let Cow::Owned(cleaned) = cleaned(path) {
            return Matched::Redirect(cleaned);
        }
        let route = |end: usize| self.patterns.get(&*decoded_prefix(path, end)?).copied();
        if let Some(route) = route(path.len()) {
            return Matched::Found { route, rest: Vec::new() };
        }
        // The longest pattern wins. The first slash is skipped, because `/` has no paths below it.
        let bytes = path.as_bytes();
        for slash in (1..bytes.len().min(self.prefix_bytes_max)).rev() {
            if bytes.get(slash) == Some(&b'/')
                && let Some(route) = route(slash + 1)
            {
                let rest = bytes.get(slash + 1..).and_then(decode_percent).unwrap_or_default();
                return Matched::Found { route, rest: rest.into_owned() };
            }
        }
        match decoded_prefix(path, path.len()) {
            Some(whole) if self.patterns.contains_key(&format!("{whole}/")) => {
                Matched::Redirect(format!("{path}/"))
            }
            _ => Matched::Unknown,
        }
    }
}

/// The first `end` bytes decoded. None if they have an escaped slash or are not UTF-8, because no
/// pattern matches that.
fn decoded_prefix(path: &str, end: usize) -> Option<Cow<'_, str>> {
    let prefix = path.get(..end)?;
    if !prefix.contains('%') {
        return Some(prefix.into());
    }
    let decoded = String::from_utf8(decode_percent(prefix.as_bytes())?.into_owned()).ok()?;
    (decoded.matches('/').count() == prefix.matches('/').count()).then(|| decoded.into())
}

fn cleaned(path: &str) -> Cow<'_, str> {
    match clean(path.as_bytes()) {
        Cow::Borrowed(_) => Cow::Borrowed(path),
        Cow::Owned(cleaned) => Cow::Owned(String::from_utf8_lossy(&cleaned).into_owned()),
    }
}

/// The path without empty, `.` or `..` segments. A slash at either end stays.
pub fn clean(path: &[u8]) -> Cow<'_, [u8]> {
    let (rooted, body) = match path.strip_prefix(b"/") {
        Some(body) => (true, body),
        None => (false, path),
    };
    let inner = body.strip_suffix(b"/").unwrap_or(body);
    let segments = || inner.split(|byte| *byte == b'/');
    if body.is_empty() || segments().all(|segment| !matches!(segment, b"" | b"." | b"..")) {
        return Cow::Borrowed(path);
    }
    let mut kept: Vec<&[u8]> = Vec::new();
    for segment in segments() {
        match segment {
            b"" | b"." => {}
            b".." => drop(kept.pop()),
            name => kept.push(name),
        }
    }
    let mut cleaned = if rooted { b"/".to_vec() } else { Vec::new() };
    cleaned.extend(kept.join(&b'/'));
    if body.ends_with(b"/") && !kept.is_empty() {
        cleaned.push(b'/');
    }
    Cow::Owned(cleaned)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn mux() -> Mux {
        Mux::new(["/v1/kv/", "/v1/status/leader", "/v1/config", "/v1/config/", "/ui/"])
    }

    fn found(route: usize, rest: &[u8]) -> Matched {
        Matched::Found { route, rest: rest.to_vec() }
    }

    #[test]
    fn paths_match_as_in_go() {
        for (path, expected) in [
            ("/v1/kv/a/b", found(0, b"a/b")),
            ("/v1/kv/", found(0, b"")),
            ("/v1/kv/x%2Fy", found(0, b"x/y")),
            ("/v1/kv/a/..%2Fb", found(0, b"a/../b")),
            ("/v1/kv/%FF", found(0, b"\xff")),
            ("/v1/%6bv/a", found(0, b"a")),
            ("/v1/kv/a/b/c/d/e/f/g/h/i/j", found(0, b"a/b/c/d/e/f/g/h/i/j")),
            ("/%76%31/%63%6f%6e%66%69%67/a", found(3, b"a")),
            ("/v1/kv%2Fa", Matched::Unknown),
            ("/v1/status/leader", found(1, b"")),
            ("/v1/status/leader/", Matched::Unknown),
            ("/v1/config", found(2, b"")),
            ("/v1/config/a", found(3, b"a")),
            ("/v1/kv", Matched::Redirect("/v1/kv/".into())),
            ("/ui", Matched::Redirect("/ui/".into())),
            ("/v1/kv/a//b", Matched::Redirect("/v1/kv/a/b".into())),
            ("/v1/kv/a/../b", Matched::Redirect("/v1/kv/b".into())),
            ("/v1/kv/..", Matched::Redirect("/v1".into())),
            ("/v1//status/leader", Matched::Redirect("/v1/status/leader".into())),
            ("/v1", Matched::Unknown),
            ("/", Matched::Unknown),
        ] {
            assert_eq!(mux().find(path), expected, "{path}");
        }
    }

    #[test]
    fn the_root_pattern_matches_only_the_root() {
        let mux = Mux::new(["/", "/v1/kv/"]);
        for (path, expected) in [
            ("/", found(0, b"")),
            ("/a", Matched::Unknown),
            ("/%61", Matched::Unknown),
            ("/v1/kv/a", found(1, b"a")),
        ] {
            assert_eq!(mux.find(path), expected, "{path}");
        }
    }

    #[test]
    fn keys_are_cleaned_like_paths_but_keep_a_final_slash() {
        for (sent, expected) in [
            ("a/b", "a/b"),
            ("", ""),
            ("web/", "web/"),
            ("a//b", "a/b"),
            ("a/./b", "a/b"),
            ("a/../b", "b"),
            ("a//", "a/"),
            ("/a", "/a"),
            ("/", "/"),
        ] {
            assert_eq!(clean(sent.as_bytes()), expected.as_bytes(), "{sent}");
        }
        assert_eq!(*clean(b"a\xff"), *b"a\xff");
    }

    proptest! {
        #[test]
        fn no_path_makes_matching_panic(path in "\\PC*") {
            let _ = mux().find(&path);
        }

        #[test]
        fn escaped_and_plain_paths_have_the_same_result(rest in "[/av1k]{0,12}", at in 0..8_usize) {
            let path = format!("/v1/kv{rest}");
            // The same path with one letter escaped takes the general way.
            let escaped: String = path
                .chars()
                .enumerate()
                .map(|(n, symbol)| match symbol {
                    'a' | 'v' | '1' | 'k' if n == at => format!("%{:02x}", u32::from(symbol)),
                    symbol => symbol.to_string(),
                })
                .collect();
            let plain = mux().find(&path);
            if matches!(plain, Matched::Found { .. }) {
                prop_assert_eq!(mux().find(&escaped), plain);
            }
        }

        #[test]
        fn a_cleaned_path_is_clean(path in "[/.a%2]{0,30}", bytes: Vec<u8>) {
            for path in [path.as_bytes(), &bytes] {
                let cleaned = clean(path);
                prop_assert_eq!(clean(&cleaned), Cow::Borrowed(&*cleaned));
            }
        }

        #[test]
        fn a_redirect_is_followed_at_most_twice(path in "/[/.av1k%2]{0,30}") {
            if let Matched::Redirect(first) = mux().find(&path)
                && let Matched::Redirect(second) = mux().find(&first)
            {
                prop_assert!(!matches!(mux().find(&second), Matched::Redirect(_)));
            }
        }
    }
}
