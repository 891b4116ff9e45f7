//! Which settings of an auth method are accepted. No row sends a request.
//!
//! Source: Consul 2.1 documentation, "ACL auth methods"; docs/user/access/login.md;
//! docs/reference/details/consul-differences.md.

use serde_json::{Value, json};
use tribune_state::acl::MethodDetails;

use super::provider::Issuer;
use super::{CA, METHOD, changed, jwt_method, method_of, method_row};
use crate::login::Method;
use crate::tests::assert_outcome;

const URL: &str = "https://login.example.com";
const VALID: Result<&str, &str> = Ok("valid");

/// A valid method of this type, with changes to its `Config`.
fn example(kind: &str, changes: &Value) -> MethodDetails {
    let config = match kind {
        "kubernetes" => json!({ "Host": URL, "CACert": CA, "ServiceAccountJWT": "reviewer" }),
        "oidc" => json!({
            "OIDCDiscoveryURL": URL, "OIDCClientID": "us", "OIDCClientSecret": "secret",
            "AllowedRedirectURIs": ["http://localhost:8550/oidc/callback"],
        }),
        _ => json!({ "JWKSURL": URL }),
    };
    method_of(kind, &changed(config, changes))
}

fn outcome(method: MethodDetails) -> Result<String, String> {
    let method = Method::of(&method_row(METHOD, method)).map_err(|error| error.to_string())?;
    Ok(match method.ignored_limit() {
        Some(name) => format!("ignores {name}"),
        None => "valid".to_owned(),
    })
}

#[track_caller]
fn check(case: &str, kind: &str, changes: Value, expected: Result<&str, &str>) {
    assert_outcome(case, outcome(example(kind, &changes)), expected);
}

#[test]
fn each_type_needs_its_own_settings() {
    for kind in ["jwt", "oidc", "kubernetes"] {
        check(kind, kind, json!({}), VALID);
    }
    for kind in ["aws-iam", "JWT", ""] {
        check(kind, kind, json!({}), Err("Type should be one of"));
    }
    for (kind, field) in [
        ("kubernetes", "Host"),
        ("kubernetes", "CACert"),
        ("kubernetes", "ServiceAccountJWT"),
        ("oidc", "OIDCClientID"),
        ("oidc", "OIDCClientSecret"),
        ("oidc", "AllowedRedirectURIs"),
    ] {
        let error = format!("Config.{field} is required");
        check(field, kind, json!({ field: null }), Err(error.as_str()));
    }
}

#[test]
fn keys_come_from_exactly_one_source() {
    let key = Issuer::trusted().pem();
    let only_keys = |keys: Value| json!({ "JWKSURL": null, "JWTValidationPubKeys": keys });
    let not_one = Err("set exactly one of");
    check("fixed keys", "jwt", only_keys(json!([key])), VALID);
    check(
        "discovery",
        "jwt",
        json!({ "JWKSURL": null, "OIDCDiscoveryURL": URL }),
        VALID,
    );
    check("no source", "jwt", only_keys(json!([])), not_one);
    check(
        "a URL and fixed keys",
        "jwt",
        json!({ "JWTValidationPubKeys": [key] }),
        not_one,
    );
    check(
        "a URL and discovery",
        "jwt",
        json!({ "OIDCDiscoveryURL": URL }),
        not_one,
    );
    check(
        "one invalid key of two",
        "jwt",
        only_keys(json!([key, "secret"])),
        Err("in PEM form"),
    );
    let without_discovery = json!({ "OIDCDiscoveryURL": null, "JWKSURL": URL });
    check(
        "a browser needs discovery",
        "oidc",
        without_discovery,
        Err("URL is required"),
    );
}

#[test]
fn the_address_of_a_provider_is_a_plain_web_url() {
    let at = |url: &str| json!({ "JWKSURL": url });
    let not_plain = Err("HTTP or HTTPS URL without a password");
    let bad_port = Err("invalid port");
    check(
        "a port and a path",
        "jwt",
        at("https://example.com:8443/keys?a=b"),
        VALID,
    );
    check("HTTP", "jwt", at("http://example.com/keys"), VALID);
    check("no scheme", "jwt", at("example.com:8443"), VALID);
    check(
        "an IPv6 address",
        "jwt",
        at("https://[2001:db8::1]/keys"),
        VALID,
    );
    check("a file", "jwt", at("file:///keys.json"), not_plain);
    check(
        "another scheme",
        "jwt",
        at("ftp://example.com/keys"),
        not_plain,
    );
    check(
        "a password",
        "jwt",
        at("https://ann:pw@example.com"),
        not_plain,
    );
    check("a space", "jwt", at("https://example .com"), not_plain);
    check(
        "a port that is too large",
        "jwt",
        at("https://example.com:65536"),
        bad_port,
    );
    check(
        "for discovery",
        "oidc",
        json!({ "OIDCDiscoveryURL": "ftp://example.com" }),
        not_plain,
    );
    check(
        "for Kubernetes",
        "kubernetes",
        json!({ "Host": "ftp://example.com" }),
        not_plain,
    );

    let not_https = Err("must begin with https://");
    check("a private CA", "jwt", json!({ "JWKSCACert": CA }), VALID);
    check(
        "a path as the CA",
        "jwt",
        json!({ "JWKSCACert": "ca.pem" }),
        Err("not in PEM form"),
    );
    check(
        "logout by HTTPS",
        "oidc",
        json!({ "OIDCLogoutURL": URL }),
        VALID,
    );
    check(
        "logout by HTTP",
        "oidc",
        json!({ "OIDCLogoutURL": "http://example.com" }),
        not_https,
    );
}

#[test]
fn a_limit_on_logins_is_never_dropped_silently() {
    let algorithm = |name: &str| json!({ "JWTSupportedAlgs": ["RS256", name] });
    check("a known algorithm", "jwt", algorithm("ES384"), VALID);
    check(
        "no signature",
        "jwt",
        algorithm("none"),
        Err(r#""none" is not one of"#),
    );
    check(
        "a shared secret",
        "jwt",
        algorithm("HS256"),
        Err(r#""HS256" is not one of"#),
    );
    check(
        "P-521",
        "jwt",
        algorithm("ES512"),
        Err(r#""ES512" is not one of"#),
    );
    check(
        "a misspelled limit",
        "jwt",
        json!({ "BoundAudience": "a" }),
        Err("BoundAudience"),
    );
    check(
        "both limits",
        "jwt",
        json!({ "BoundAudiences": "a", "BoundIssuer": "b" }),
        VALID,
    );
    check(
        "pods",
        "kubernetes",
        json!({ "BoundAudiences": "a" }),
        Ok("ignores BoundAudiences"),
    );
    check(
        "an issuer of pods",
        "kubernetes",
        json!({ "BoundIssuer": "b" }),
        Ok("ignores BoundIssuer"),
    );
}

#[test]
fn the_name_of_tokens_uses_only_known_variables() {
    for (case, format, expected) in [
        (
            "the method and a claim",
            "${auth_method_type}-${auth_method_name}-${value.user}",
            VALID,
        ),
        (
            "a claim that is not mapped",
            "${value.other}",
            Err("unknown variable"),
        ),
        (
            "a variable of Kubernetes",
            "${serviceaccount.name}",
            Err("unknown variable"),
        ),
        (
            "an open brace",
            "${value.user",
            Err("closing brace is missing"),
        ),
    ] {
        let method = MethodDetails {
            token_name_format: format.to_owned(),
            ..jwt_method()
        };
        assert_outcome(case, outcome(method), expected);
    }
}
