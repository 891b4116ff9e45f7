//! How paths are cleaned and matched.

use std::borrow::Cow;

use proptest::prelude::*;
use tribune_http_server::mux::{Matched, Mux, clean};

fn mux() -> Mux {
    Mux::new([
        "/v1/kv/",
        "/v1/status/leader",
        "/v1/config",
        "/v1/config/",
        "/ui/",
    ])
}

fn found(route: usize, rest: &[u8]) -> Matched {
    Matched::Found {
        route,
        rest: rest.to_vec(),
    }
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
        (
            "/v1/kv/a/b/c/d/e/f/g/h/i/j",
            found(0, b"a/b/c/d/e/f/g/h/i/j"),
        ),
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
        (
            "/v1//status/leader",
            Matched::Redirect("/v1/status/leader".into()),
        ),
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
