//! Which forms and signatures of a JWT are accepted, and where its keys may come from.
//!
//! Source: RFC 7515, sections 4.1 and 5.2; RFC 7519, section 7.2; RFC 8725, section 3.1; OpenID
//! Connect Discovery 1.0, section 4.3; recording acl/login.

use ring::hmac;
use serde_json::{Value, json};

use super::provider::{DISCOVERY_PATH, Issuer, Provider, base64url};
use super::{Server, WEB, changed, jwt_method, method_of, service_of_user};
use crate::tests::assert_outcome;

const HEADER: &str = r#"{"alg":"EdDSA"}"#;
const PAYLOAD: &str = r#"{"user":"web","exp":4102444800}"#;
const UNKNOWN_KEY: Result<&str, &str> = Err("no known key");
const NOT_ALLOWED: Result<&str, &str> = Err("its algorithm or extension is not allowed");

#[track_caller]
fn check(case: &str, token: &str, expected: Result<&str, &str>) {
    assert_outcome(
        case,
        Server::new(jwt_method(), &[service_of_user()]).log_in(token),
        expected,
    );
}

#[test]
fn a_jwt_has_three_parts_and_two_are_json_objects() {
    let issuer = Issuer::trusted();
    let token = issuer.sign_parts(HEADER, PAYLOAD);
    let (unsigned, _) = token.rsplit_once('.').unwrap();
    let malformed = Err("a part is not JSON in base64");
    check("a valid one", &token, WEB);
    check("with the line break of a file", &format!("{token}\n"), WEB);
    check("an empty string", "", Err("missing jwt"));
    check("two parts", unsigned, Err("must have three parts"));
    check(
        "five parts, as when encrypted",
        &format!("{token}.a.b"),
        Err("must have three parts"),
    );
    check(
        "a header that is not base64",
        &format!("*{token}"),
        malformed,
    );
    check(
        "a header that is a list",
        &issuer.sign_parts("[]", PAYLOAD),
        malformed,
    );
    check(
        "claims that are not JSON",
        &issuer.sign_parts(HEADER, "web"),
        malformed,
    );
    check(
        "claims that are a string",
        &issuer.sign_parts(HEADER, r#""web""#),
        malformed,
    );
    check(
        "expired claims",
        &issuer.sign(&json!({ "user": "web", "exp": 1 })),
        Err("(exp)"),
    );
}

#[test]
fn the_signature_covers_the_header_and_the_claims() {
    let token = Issuer::trusted().sign_parts(HEADER, PAYLOAD);
    let (_, signature) = token.rsplit_once('.').unwrap();
    let assembled = |header: &str, payload: &str, signature: &str| {
        format!(
            "{}.{}.{signature}",
            base64url(header.as_bytes()),
            base64url(payload.as_bytes())
        )
    };
    let own_key = json!({ "alg": "EdDSA", "jwk": Issuer::other().jwk() }).to_string();
    check(
        "nothing changed",
        &assembled(HEADER, PAYLOAD, signature),
        WEB,
    );
    check(
        "other claims",
        &assembled(HEADER, &PAYLOAD.replace("web", "db"), signature),
        UNKNOWN_KEY,
    );
    check(
        "another header",
        &assembled(r#"{"alg": "EdDSA"}"#, PAYLOAD, signature),
        UNKNOWN_KEY,
    );
    check("no signature", &assembled(HEADER, PAYLOAD, ""), UNKNOWN_KEY);
    check(
        "a signature that is not base64",
        &assembled(HEADER, PAYLOAD, "*"),
        UNKNOWN_KEY,
    );
    check(
        "another key",
        &Issuer::other().sign_parts(HEADER, PAYLOAD),
        UNKNOWN_KEY,
    );
    check(
        "a key in the header",
        &Issuer::other().sign_parts(&own_key, PAYLOAD),
        UNKNOWN_KEY,
    );
    check(
        "expired, but not signed",
        &Issuer::other().sign(&json!({ "exp": 1 })),
        UNKNOWN_KEY,
    );
}

#[test]
fn the_header_cannot_weaken_the_check() {
    let issuer = Issuer::trusted();
    let signed = |header: Value| issuer.sign_parts(&header.to_string(), PAYLOAD);
    let message = |algorithm: &str| {
        let token = signed(json!({ "alg": algorithm }));
        token.rsplit_once('.').unwrap().0.to_owned()
    };
    let public_key_as_secret = hmac::Key::new(hmac::HMAC_SHA256, issuer.pem().as_bytes());
    let tag = hmac::sign(&public_key_as_secret, message("HS256").as_bytes());
    check(
        "further fields",
        &signed(json!({ "alg": "EdDSA", "typ": "JWT", "kid": "7" })),
        WEB,
    );
    check(
        "the algorithm none",
        &format!("{}.", message("none")),
        NOT_ALLOWED,
    );
    check(
        "HMAC",
        &format!("{}.{}", message("HS256"), base64url(tag.as_ref())),
        NOT_ALLOWED,
    );
    check("no algorithm", &signed(json!({})), NOT_ALLOWED);
    check(
        "an algorithm in lower case",
        &signed(json!({ "alg": "eddsa" })),
        NOT_ALLOWED,
    );
    check(
        "the algorithm of another key",
        &signed(json!({ "alg": "ES256" })),
        UNKNOWN_KEY,
    );
    let critical = json!({ "alg": "EdDSA", "crit": ["new"], "new": true });
    check("a critical extension", &signed(critical), NOT_ALLOWED);
}

#[test]
fn a_method_chooses_its_keys_and_algorithms() {
    let trusted = Issuer::trusted().pem();
    let other = Issuer::other().pem();
    let token = Issuer::trusted().sign_parts(HEADER, PAYLOAD);
    let check = |case: &str, keys: Value, algorithms: Value, expected: Result<&str, &str>| {
        let config = json!({ "JWTValidationPubKeys": keys, "JWTSupportedAlgs": algorithms });
        let server = Server::new(method_of("jwt", &config), &[service_of_user()]);
        assert_outcome(case, server.log_in(&token), expected);
    };
    check(
        "the first of two keys",
        json!([trusted, other]),
        json!([]),
        WEB,
    );
    check(
        "the second of two keys",
        json!([other, trusted]),
        json!([]),
        WEB,
    );
    check("a removed key", json!([other]), json!([]), UNKNOWN_KEY);
    check(
        "a listed algorithm",
        json!([trusted]),
        json!(["RS256", "EdDSA"]),
        WEB,
    );
    check(
        "an algorithm that is not listed",
        json!([trusted]),
        json!(["RS256"]),
        NOT_ALLOWED,
    );
}

#[test]
fn keys_come_only_from_a_successful_response_with_a_key_set() {
    let provider = Provider::start();
    let config = json!({ "JWKSURL": format!("{}/keys", provider.url) });
    let token = Issuer::trusted().sign_parts(HEADER, PAYLOAD);
    let check = |case: &str, status: u16, body: Value, expected: Result<&str, &str>| {
        provider.serve("/keys", status, &body);
        let server = Server::new(method_of("jwt", &config), &[service_of_user()]);
        assert_outcome(case, server.log_in(&token), expected);
    };
    let key = Issuer::trusted().jwk();
    let other = Issuer::other().jwk();
    let for_encryption = changed(key.clone(), &json!({ "use": "enc" }));
    check("the key", 200, json!({ "keys": [key] }), WEB);
    check(
        "after other keys",
        200,
        json!({ "keys": [{ "kty": "new" }, other, key] }),
        WEB,
    );
    check(
        "only another key",
        200,
        json!({ "keys": [other] }),
        UNKNOWN_KEY,
    );
    check(
        "for encryption",
        200,
        json!({ "keys": [for_encryption] }),
        Err("no usable key"),
    );
    check(
        "an empty set",
        200,
        json!({ "keys": [] }),
        Err("no usable key"),
    );
    check(
        "a key without a set",
        200,
        key.clone(),
        Err("did not return a key set"),
    );
    check(
        "an error",
        500,
        json!({ "keys": [key] }),
        Err("it answers 500"),
    );
    check(
        "a redirect",
        302,
        json!({ "keys": [key] }),
        Err("it answers 302"),
    );
}

#[test]
fn discovery_must_name_the_configured_issuer() {
    let provider = Provider::start();
    provider.serve("/keys", 200, &json!({ "keys": [Issuer::trusted().jwk()] }));
    let check =
        |case: &str, [configured, discovered, signed]: [&str; 3], expected: Result<&str, &str>| {
            let discovery = changed(provider.discovery(), &json!({ "issuer": discovered }));
            provider.serve(DISCOVERY_PATH, 200, &discovery);
            let method = method_of("jwt", &json!({ "OIDCDiscoveryURL": configured }));
            let token = Issuer::trusted().sign(&json!({ "user": "web", "iss": signed }));
            assert_outcome(
                case,
                Server::new(method, &[service_of_user()]).log_in(&token),
                expected,
            );
        };
    let with_slash = format!("{}/", provider.url);
    let tenant = format!("{}/tenant", provider.url);
    let url = provider.url.as_str();
    let with_slash = with_slash.as_str();
    let tenant = tenant.as_str();
    let mismatch = Err("issuer does not match OIDCDiscoveryURL");
    check("all the same", [url, url, url], WEB);
    check("a slash in the method", [with_slash, url, url], WEB);
    check(
        "a slash at the provider",
        [url, with_slash, with_slash],
        WEB,
    );
    check(
        "a JWT of another tenant",
        [url, url, tenant],
        Err("invalid issuer claim"),
    );
    check(
        "discovery of another tenant",
        [url, tenant, tenant],
        mismatch,
    );
    check("discovery without an issuer", [url, "", url], mismatch);
}
