//! Which times, issuers and audiences of a JWT are accepted.
//!
//! Source: RFC 7519, section 4.1; OpenID Connect Core 1.0, section 3.1.3.7; Consul 2.1
//! documentation, "JWT auth method"; docs/reference/details/consul-differences.md.

use serde_json::{Value, json};

use super::changed;
use crate::login::{jwt, loose_config};
use crate::tests::assert_outcome;

/// Between two whole seconds, as a real clock is.
const NOW_S: f64 = 1000.5;
const VALID: Result<&str, &str> = Ok("valid");
const EXPIRED: Result<&str, &str> = Err("token is expired (exp)");
const EARLY: Result<&str, &str> = Err("token not valid yet (nbf)");
const FROM_THE_FUTURE: Result<&str, &str> = Err("token issued in the future (iat)");

/// `discovered` is the issuer that OIDC discovery has found, if any.
fn outcome(config: &Value, discovered: &str, claims: &Value) -> Result<String, String> {
    let config = loose_config::decode(&config.to_string()).unwrap();
    let checked = jwt::check(&config, discovered, claims, NOW_S);
    checked
        .map(|()| "valid".to_owned())
        .map_err(|error| error.to_string())
}

#[track_caller]
fn check(case: &str, config: &Value, claims: Value, expected: Result<&str, &str>) {
    assert_outcome(case, outcome(config, "", &claims), expected);
}

#[test]
fn clocks_may_differ_by_a_minute() {
    let config = &json!({});
    check(
        "all three times",
        config,
        json!({ "iat": 900, "nbf": 900, "exp": 2000 }),
        VALID,
    );
    check(
        "only a distant expiry",
        config,
        json!({ "exp": 9_000_000 }),
        VALID,
    );
    check("a fraction", config, json!({ "exp": 940.75 }), VALID);
    check("expired 59.5 s ago", config, json!({ "exp": 941 }), VALID);
    check("expired 60.5 s ago", config, json!({ "exp": 940 }), EXPIRED);
    check(
        "an expiry of zero",
        config,
        json!({ "iat": 1000, "exp": 0 }),
        EXPIRED,
    );
    check(
        "valid in 59.5 s",
        config,
        json!({ "nbf": 1060, "exp": 2000 }),
        VALID,
    );
    check(
        "valid in 60.5 s",
        config,
        json!({ "iat": 900, "nbf": 1061, "exp": 2000 }),
        EARLY,
    );
    check(
        "issued in 59.5 s",
        config,
        json!({ "iat": 1060, "exp": 2000 }),
        VALID,
    );
    check(
        "issued in 60.5 s",
        config,
        json!({ "iat": 1061, "exp": 2000 }),
        FROM_THE_FUTURE,
    );
    check(
        "both in the future",
        config,
        json!({ "iat": 1200, "nbf": 1100, "exp": 2000 }),
        EARLY,
    );
}

#[test]
fn clock_skew_leeway_replaces_the_minute() {
    let [wide, zero, none] =
        &[json!("5m"), json!(0), json!(-1)].map(|leeway| json!({ "ClockSkewLeeway": leeway }));
    check("within five minutes", wide, json!({ "exp": 701 }), VALID);
    check("beyond five minutes", wide, json!({ "exp": 700 }), EXPIRED);
    check(
        "five minutes early",
        wide,
        json!({ "nbf": 1300, "exp": 2000 }),
        VALID,
    );
    check("zero means the default", zero, json!({ "exp": 941 }), VALID);
    check(
        "no leeway, before the expiry",
        none,
        json!({ "exp": 1001 }),
        VALID,
    );
    check(
        "no leeway, after the expiry",
        none,
        json!({ "exp": 1000 }),
        EXPIRED,
    );
    check(
        "no leeway, before the start",
        none,
        json!({ "nbf": 1001, "exp": 2000 }),
        EARLY,
    );
}

#[test]
fn the_other_leeways_stand_in_for_missing_times() {
    let config = &json!({});
    check("150 s and the minute", config, json!({ "iat": 791 }), VALID);
    check("a second more", config, json!({ "iat": 790 }), EXPIRED);
    check(
        "from the later time",
        config,
        json!({ "iat": 100, "nbf": 791 }),
        VALID,
    );

    let config = &json!({ "ExpirationLeeway": "10s", "NotBeforeLeeway": "10s" });
    check("10 s and the minute", config, json!({ "nbf": 931 }), VALID);
    check(
        "a second more than that",
        config,
        json!({ "nbf": 930 }),
        EXPIRED,
    );
    check(
        "shortly before the expiry",
        config,
        json!({ "exp": 1070 }),
        VALID,
    );
    check(
        "long before the expiry",
        config,
        json!({ "exp": 1071 }),
        EARLY,
    );
    check(
        "a real expiry is not extended",
        config,
        json!({ "iat": 900, "exp": 940 }),
        EXPIRED,
    );
    check(
        "a real start is not advanced",
        config,
        json!({ "nbf": 1061, "exp": 1062 }),
        EARLY,
    );
}

#[test]
fn a_jwt_needs_a_time_and_each_time_is_a_number() {
    let config = &json!({});
    check(
        "no time",
        config,
        json!({ "sub": "ann" }),
        Err("none of exp, nbf and iat"),
    );
    check(
        "a string",
        config,
        json!({ "exp": "2000" }),
        Err("exp is not a number"),
    );
    check(
        "null",
        config,
        json!({ "iat": 1000, "exp": null }),
        Err("exp is not a number"),
    );
    check(
        "a list",
        config,
        json!({ "nbf": [900], "exp": 2000 }),
        Err("nbf is not a number"),
    );
    check(
        "a boolean",
        config,
        json!({ "iat": true, "exp": 2000 }),
        Err("iat is not a number"),
    );
}

#[test]
fn the_issuer_must_be_exactly_the_bound_and_the_discovered_one() {
    let check = |case: &str, bound: &str, discovered: &str, issuer: Value, is_valid: bool| {
        let claims = changed(json!({ "exp": 2000 }), &json!({ "iss": issuer }));
        let found = outcome(&json!({ "BoundIssuer": bound }), discovered, &claims);
        assert_outcome(
            case,
            found,
            if is_valid {
                VALID
            } else {
                Err("invalid issuer claim")
            },
        );
    };
    check(
        "any issuer, if none is bound",
        "",
        "",
        json!("https://a"),
        true,
    );
    check("the bound one", "https://a", "", json!("https://a"), true);
    check("another one", "https://a", "", json!("https://b"), false);
    check("another case", "https://a", "", json!("https://A"), false);
    check("a final slash", "https://a", "", json!("https://a/"), false);
    check("a list", "https://a", "", json!(["https://a"]), false);
    check("no issuer", "https://a", "", Value::Null, false);
    check(
        "the discovered one",
        "",
        "https://a",
        json!("https://a"),
        true,
    );
    check(
        "not the discovered one",
        "",
        "https://a",
        json!("https://b"),
        false,
    );
    check(
        "bound, but not discovered",
        "https://b",
        "https://a",
        json!("https://b"),
        false,
    );
    check(
        "discovered, but not bound",
        "https://b",
        "https://a",
        json!("https://a"),
        false,
    );
}

#[test]
fn a_jwt_must_be_meant_for_this_cluster() {
    let check = |case: &str, config: &Value, audience: Value, is_valid: bool| {
        let claims = changed(json!({ "exp": 2000 }), &json!({ "aud": audience }));
        let expected = if is_valid {
            VALID
        } else {
            Err("does not match any bound audience")
        };
        assert_outcome(case, outcome(config, "", &claims), expected);
    };
    let unbound = &json!({});
    check("none bound, and none named", unbound, Value::Null, true);
    check("none bound, but one named", unbound, json!("vault"), false);

    let bound = &json!({ "BoundAudiences": ["tribune", "7"] });
    check("a string", bound, json!("tribune"), true);
    check("one of a list", bound, json!(["vault", "7"]), true);
    check("another one", bound, json!("vault"), false);
    check("another case", bound, json!("Tribune"), false);
    check("a part of a string", bound, json!("vault tribune"), false);
    check("a number", bound, json!(7), false);
    check("an empty list", bound, json!([]), false);
    check("no audience", bound, Value::Null, false);

    let client = &json!({ "OIDCClientID": "us" });
    check("this client", client, json!("us"), true);
    check("another client", client, json!("them"), false);
    check("no client", client, Value::Null, false);

    let both = &json!({ "OIDCClientID": "us", "BoundAudiences": ["tribune"] });
    check(
        "the client and a bound one",
        both,
        json!(["us", "tribune"]),
        true,
    );
    check("only the client", both, json!("us"), false);
    check("only a bound one", both, json!("tribune"), false);
}
