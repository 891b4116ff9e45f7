//! How query strings are parsed, encoded and logged.

use proptest::prelude::*;
use tribune_http_server::params::{Params, decode_percent, shown_target};

#[test]
fn names_and_values_are_decoded_and_malformed_pairs_ignored() {
    let params = Params::parse("a=1&b&c=x%20y+z&d=%zz&e=1;2&a=2&=v&f=%C3%A9");
    assert_eq!(params.get("a"), "1");
    assert_eq!(params.all("a").collect::<Vec<_>>(), ["1", "2"]);
    assert!(params.has("b") && params.get("b").is_empty());
    assert_eq!(params.get("c"), "x y z");
    assert_eq!((params.has("d"), params.has("e")), (false, false));
    assert_eq!(params.get("f"), "é");
}

#[test]
fn a_misplaced_token_is_found_in_any_spelling() {
    for query in [
        "a=why??token=s3&b",
        "a=why??Token=s3",
        "a=why%3F%3Ftoken%3D%733",
    ] {
        let params = Params::parse(query);
        assert_eq!(
            (params.public("a"), params.misplaced_token()),
            ("why?", Some("s3"))
        );
    }
    assert_eq!(
        Params::parse("recurse%3FToken%3Ds3").misplaced_token(),
        Some("s3")
    );
}

#[test]
fn encoding_sorts_by_name_and_escapes() {
    for (query, expected) in [
        ("recurse&cas=1", "cas=1&recurse="),
        ("k=a b&j=%26%2F", "j=%26%2F&k=a+b"),
    ] {
        assert_eq!(Params::parse(query).encode(), expected);
    }
}

#[test]
fn the_log_has_the_key_and_no_token() {
    for (path, query, expected) in [
        ("/v1/kv/config/db", "", "/v1/kv/config/db"),
        ("/v1/kv/a%20b", "raw&dc=dc1", "/v1/kv/a%20b?raw&dc=dc1"),
        ("/v1/kv/a", "token=s3", "/v1/kv/a?token=<hidden>"),
        (
            "/v1/kv/a",
            "raw&t%6Fken=s3&x=1",
            "/v1/kv/a?raw&t%6Fken=<hidden>&x=1",
        ),
        ("/v1/kv/a", "x;token=s3", "/v1/kv/a?x;token=<hidden>"),
        ("/v1/kv/a", "cas=1%3FToken%3Ds3", "/v1/kv/a?cas=<hidden>"),
        (
            "/v1/kv/a",
            "dc=a&raw%3Ftoken%3Ds3",
            "/v1/kv/a?dc=a&<hidden>",
        ),
        ("/v1/kv/a%3FToken%3Ds3", "", "/v1/kv/a%3F<hidden>"),
        ("/v1/acl/info/s3", "", "/v1/acl/info/<hidden>"),
        ("/v1/acl/tokens", "policy=a", "/v1/acl/tokens?policy=a"),
    ] {
        assert_eq!(shown_target(path, query), expected);
    }
}

proptest! {
    #[test]
    fn no_query_makes_the_parser_panic(query in "\\PC*") {
        let _ = Params::parse(&query);
    }

    #[test]
    fn an_encoded_query_parses_to_the_same_parameters(name in "[a-z]{1,5}", value in "\\PC*") {
        let mut params = Params::default();
        params.push(&name, value);
        prop_assert_eq!(Params::parse(&params.encode()), params);
    }

    #[test]
    fn no_bytes_make_percent_decoding_panic(bytes: Vec<u8>) {
        let _ = decode_percent(&bytes);
    }
}
