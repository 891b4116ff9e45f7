//! Who can begin and finish a login by browser, and which answers of the provider count.
//!
//! Source: OpenID Connect Core 1.0, sections 3.1 and 5.3.2; RFC 6749, sections 2.3.1 and 5.2; RFC
//! 7636, section 4; docs/user/access/login.md.

use std::sync::Arc;

use percent_encoding::percent_decode_str;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use tribune_cluster::login::LoginStep;

use super::provider::{DISCOVERY_PATH, Issuer, Provider, base64url};
use super::{METHOD, Server, WEB, changed, describe, method_of, rule, service_of_user};
use crate::login::keys::decode;
use crate::tests::assert_outcome;

const CALLBACK: &str = "http://localhost:8550/oidc/callback";
const CLIENT_NONCE: &str = "only the client knows this";

fn start_provider() -> Arc<Provider> {
    let provider = Provider::start();
    provider.serve(DISCOVERY_PATH, 200, &provider.discovery());
    provider.serve("/keys", 200, &json!({ "keys": [Issuer::trusted().jwk()] }));
    provider
}

/// Besides their own service, people who are known not to be guests get the service `staff`.
fn server(provider: &Provider, changes: &Value) -> Server {
    let config = json!({
        "OIDCDiscoveryURL": provider.url, "OIDCClientID": "us", "OIDCClientSecret": "s:t",
        "AllowedRedirectURIs": [CALLBACK],
    });
    let rules = [
        service_of_user(),
        rule("guests not in list.groups", "service", "staff"),
    ];
    Server::new(method_of("oidc", &changed(config, changes)), &rules)
}

fn begin(server: &Server, redirect_uri: &str) -> Result<String, String> {
    let redirect_uri = redirect_uri.to_owned();
    describe(server.send(
        METHOD,
        LoginStep::Begin {
            redirect_uri,
            client_nonce: CLIENT_NONCE.into(),
        },
    ))
}

fn finish(server: &Server, state: &str, client_nonce: &str) -> Result<String, String> {
    let step = LoginStep::Finish {
        state: state.to_owned(),
        code: "the code".into(),
        client_nonce: client_nonce.into(),
    };
    describe(server.send(METHOD, step))
}

/// A field of a URL's query or of a request's form. It is empty if there is none.
fn field(text: &str, name: &str) -> String {
    let mut pairs = text
        .split(['?', '&', '\n'])
        .filter_map(|pair| pair.split_once('='));
    let value = pairs
        .find(|(key, _)| *key == name)
        .map_or("", |(_, value)| value);
    percent_decode_str(value).decode_utf8_lossy().into_owned()
}

/// The claims of the ID token of a guest who has logged in at this page.
fn claims_for(provider: &Provider, page: &str) -> Value {
    json!({
        "iss": provider.url, "aud": "us", "sub": "7", "nonce": field(page, "nonce"),
        "user": "web", "groups": ["guests"],
    })
}

fn serve_id_token(provider: &Provider, issuer: &Issuer, claims: &Value) {
    provider.serve(
        "/token",
        200,
        &json!({ "id_token": issuer.sign(claims), "access_token": "a" }),
    );
}

/// A whole login, with changes to the claims of the ID token.
fn log_in(provider: &Provider, issuer: &Issuer, changes: &Value) -> Result<String, String> {
    let server = server(provider, &json!({}));
    let page = begin(&server, CALLBACK).unwrap();
    serve_id_token(
        provider,
        issuer,
        &changed(claims_for(provider, &page), changes),
    );
    finish(&server, &field(&page, "state"), CLIENT_NONCE)
}

#[test]
fn the_redirect_uri_must_be_exactly_an_allowed_one() {
    let provider = start_provider();
    let server = server(&provider, &json!({}));
    let refused = Err("is not in AllowedRedirectURIs");
    for (case, uri, expected) in [
        ("the allowed one", CALLBACK, Ok(CALLBACK)),
        (
            "a longer path",
            "http://localhost:8550/oidc/callback/a",
            refused,
        ),
        ("a shorter path", "http://localhost:8550/oidc", refused),
        (
            "a query",
            "http://localhost:8550/oidc/callback?next=a",
            refused,
        ),
        (
            "another host",
            "http://example.com:8550/oidc/callback",
            refused,
        ),
        (
            "another port",
            "http://localhost:8551/oidc/callback",
            refused,
        ),
        ("an empty string", "", refused),
    ] {
        assert_outcome(
            case,
            begin(&server, uri).map(|page| field(&page, "redirect_uri")),
            expected,
        );
    }
}

#[test]
fn the_login_page_must_be_a_web_page() {
    let provider = start_provider();
    let no_page = Err("does not advertise a login page");
    for (case, endpoint, expected) in [
        (
            "HTTPS",
            "https://example.com/login",
            Ok("https://example.com/login?"),
        ),
        (
            "with a query",
            "https://example.com/?p=1",
            Ok("https://example.com/?p=1&"),
        ),
        ("a file", "file:///login", no_page),
        ("a script", "javascript:void(0)", no_page),
        ("no page", "", no_page),
    ] {
        let changes = json!({ "authorization_endpoint": endpoint });
        provider.serve(
            DISCOVERY_PATH,
            200,
            &changed(provider.discovery(), &changes),
        );
        let page = begin(&server(&provider, &json!({})), CALLBACK);
        let start = page.map(|page| page.split_once("response_type=").unwrap().0.to_owned());
        assert_outcome(case, start, expected);
    }
}

#[test]
fn the_login_page_gets_the_settings_of_the_method() {
    let provider = start_provider();
    for (changes, name, expected) in [
        (json!({}), "response_type", "code"),
        (json!({}), "client_id", "us"),
        (json!({}), "client_secret", ""),
        (json!({}), "scope", "openid"),
        (
            json!({ "OIDCScopes": ["email", "a&b=c"] }),
            "scope",
            "openid email a&b=c",
        ),
        (
            json!({ "OIDCACRValues": ["mfa", "key"] }),
            "acr_values",
            "mfa key",
        ),
        (json!({}), "code_challenge_method", "S256"),
        (json!({ "OIDCClientUsePKCE": false }), "code_challenge", ""),
    ] {
        let page = begin(&server(&provider, &changes), CALLBACK).unwrap();
        assert_eq!(field(&page, name), expected, "{name} with {changes}");
    }
}

#[test]
fn only_the_client_that_began_a_login_can_finish_it() {
    let provider = start_provider();
    let first = server(&provider, &json!({}));
    let page = begin(&first, CALLBACK).unwrap();
    serve_id_token(&provider, &Issuer::trusted(), &claims_for(&provider, &page));
    let check =
        |case: &str, at: &Server, state: &str, nonce: &str, expected: Result<&str, &str>| {
            assert_outcome(case, finish(at, state, nonce), expected);
        };

    let state = field(&page, "state");
    let (content, signature) = state.split_once('.').unwrap();
    let fields = String::from_utf8(decode(content).unwrap()).unwrap();
    let altered = format!(
        "{}.{signature}",
        base64url(fields.replace("8550", "8551").as_bytes())
    );
    let later_state = field(&begin(&first, CALLBACK).unwrap(), "state");
    let second = server(&provider, &json!({}));
    let with_new_secret = server(&provider, &json!({ "OIDCClientSecret": "new" }));
    let invalid = Err("this login has expired, or another client began it");
    check("the same server", &first, &state, CLIENT_NONCE, WEB);
    check("another server", &second, &state, CLIENT_NONCE, WEB);
    check("another client", &first, &state, "a guess", invalid);
    check("no client nonce", &first, &state, "", invalid);
    check("a changed state", &first, &altered, CLIENT_NONCE, invalid);
    check(
        "no signature",
        &first,
        &format!("{content}."),
        CLIENT_NONCE,
        invalid,
    );
    check("no state", &first, "", CLIENT_NONCE, invalid);
    check(
        "another client secret",
        &with_new_secret,
        &state,
        CLIENT_NONCE,
        invalid,
    );
    check(
        "the code of another login",
        &first,
        &later_state,
        CLIENT_NONCE,
        Err("another login"),
    );
}

#[test]
fn an_id_token_must_be_from_this_provider_for_this_client_and_this_login() {
    let provider = start_provider();
    let check = |case: &str, changes: Value, expected: Result<&str, &str>| {
        assert_outcome(
            case,
            log_in(&provider, &Issuer::trusted(), &changes),
            expected,
        );
    };
    check("a valid one", json!({}), WEB);
    check(
        "another issuer",
        json!({ "iss": "https://example.com" }),
        Err("invalid issuer claim"),
    );
    check(
        "another client",
        json!({ "aud": "them" }),
        Err("aud claim does not match"),
    );
    check("expired", json!({ "exp": 1 }), Err("token is expired"));
    check(
        "another nonce",
        json!({ "nonce": "old" }),
        Err("belongs to another login"),
    );
    check(
        "no nonce",
        json!({ "nonce": null }),
        Err("belongs to another login"),
    );
    let foreign = log_in(&provider, &Issuer::other(), &json!({}));
    assert_outcome("another key", foreign, Err("no known key"));

    let token = Issuer::trusted().sign(&claims_for(&provider, ""));
    let as_bearer = server(&provider, &json!({})).log_in(&token);
    assert_outcome(
        "as a bearer token",
        as_bearer,
        Err("log in with -type=oidc"),
    );
}

#[test]
fn userinfo_adds_claims_only_about_the_same_person() {
    let provider = start_provider();
    let check = |case: &str, groups: Value, status: u16, userinfo: Value, is_staff: bool| {
        provider.serve("/userinfo", status, &userinfo);
        let found = log_in(&provider, &Issuer::trusted(), &json!({ "groups": groups }));
        assert_outcome(
            case,
            found,
            if is_staff {
                Ok("service staff, service web")
            } else {
                WEB
            },
        );
    };
    let person = |subject: Value, group: &str| json!({ "sub": subject, "groups": [group] });
    check(
        "a member of the staff",
        Value::Null,
        200,
        person(json!("7"), "ops"),
        true,
    );
    check(
        "a guest",
        Value::Null,
        200,
        person(json!("7"), "guests"),
        false,
    );
    check("in no group", Value::Null, 200, json!({ "sub": "7" }), true);
    check(
        "the subject as a number",
        Value::Null,
        200,
        person(json!(7), "ops"),
        true,
    );
    check(
        "another subject",
        Value::Null,
        200,
        person(json!("8"), "ops"),
        false,
    );
    check(
        "no subject",
        Value::Null,
        200,
        json!({ "groups": ["ops"] }),
        false,
    );
    check(
        "the ID token wins",
        json!(["guests"]),
        200,
        person(json!("7"), "ops"),
        false,
    );
    check(
        "a failure leaves the groups unknown",
        Value::Null,
        503,
        json!({}),
        false,
    );
    check(
        "a failure, but groups in the ID token",
        json!(["ops"]),
        503,
        json!({}),
        true,
    );
}

/// Finishes a login whose code the provider answers like this. Returns the login page, the error,
/// and the requests for tokens.
fn redeem(provider: &Provider, status: u16, body: &Value) -> (String, String, Vec<String>) {
    provider.serve("/token", status, body);
    let server = server(provider, &json!({}));
    let page = begin(&server, CALLBACK).unwrap();
    provider.take_requests();
    let error = finish(&server, &field(&page, "state"), CLIENT_NONCE).unwrap_err();
    (page, error, provider.take_requests())
}

#[test]
fn a_code_is_sent_again_only_if_the_provider_has_refused_the_client() {
    let provider = start_provider();
    for (case, status, code, expected_error, expected_requests) in [
        (
            "a used code",
            400,
            "invalid_grant",
            "400 Bad Request (invalid_grant)",
            1,
        ),
        (
            "a refused client",
            401,
            "invalid_client",
            "401 Unauthorized (invalid_client)",
            2,
        ),
        (
            "the same with 200",
            200,
            "invalid_client",
            "200 OK (invalid_client)",
            2,
        ),
        (
            "a failure",
            500,
            "free text",
            "500 Internal Server Error",
            1,
        ),
        (
            "no ID token",
            200,
            "free text",
            "did not send an ID token",
            1,
        ),
    ] {
        let (_, error, requests) = redeem(&provider, status, &json!({ "error": code }));
        assert!(error.ends_with(expected_error), "{case}: {error}");
        assert_eq!(requests.len(), expected_requests, "{case}");
    }
}

#[test]
fn the_code_is_sent_with_the_secret_and_the_verifier_of_its_challenge() {
    let (page, _, requests) = redeem(&start_provider(), 401, &json!({}));
    let basic = &requests[0];
    let post = &requests[1];
    // This is `us:s%3At` in base64.
    assert!(
        basic.contains("authorization: Basic dXM6cyUzQXQ=\r\n"),
        "{basic}"
    );
    assert_eq!(field(basic, "client_secret"), "");
    assert!(!post.contains("authorization:"), "{post}");
    assert_eq!(field(post, "client_secret"), "s:t");
    assert_eq!(field(post, "code"), "the code");
    assert_eq!(field(post, "redirect_uri"), CALLBACK);

    let verifier = field(post, "code_verifier");
    let challenge = base64url(digest(&SHA256, verifier.as_bytes()).as_ref());
    assert_eq!(field(&page, "code_challenge"), challenge);
    assert!(verifier.len() >= 43 && !page.contains(&verifier), "{page}");
}
