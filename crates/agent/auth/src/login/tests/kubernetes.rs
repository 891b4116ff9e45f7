//! Which answers of Kubernetes let a pod log in, and under which name.
//!
//! Source: Kubernetes 1.31 documentation, "TokenReview"; Consul 2.1 documentation, "Kubernetes auth
//! method".

use serde_json::{Value, json};

use super::provider::Provider;
use super::{CA, DENIED, Server, WEB, method_of, rule};
use crate::tests::assert_outcome;

const REVIEW_PATH: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
const ACCOUNT_PATH: &str = "/api/v1/namespaces/shop/serviceaccounts/web";
const WEB_ACCOUNT: &str = "system:serviceaccount:shop:web";

/// A rule with this selector gives a pod the service with the name of its account.
fn log_in(api: &Provider, selector: &str) -> Result<String, String> {
    let config = json!({ "Host": api.url, "CACert": CA, "ServiceAccountJWT": "reviewer\n" });
    let rule = rule(selector, "service", "${serviceaccount.name}");
    Server::new(method_of("kubernetes", &config), &[rule]).log_in("of-the-pod")
}

fn review(authenticated: Value, username: &str) -> Value {
    let user = json!({ "username": username, "uid": "u1" });
    json!({ "status": { "authenticated": authenticated, "user": user } })
}

#[test]
fn kubernetes_must_vouch_for_a_service_account() {
    let api = Provider::start();
    api.serve(ACCOUNT_PATH, 200, &json!({}));
    let check = |case: &str, status: u16, body: Value, expected: Result<&str, &str>| {
        api.serve(REVIEW_PATH, status, &body);
        assert_outcome(case, log_in(&api, ""), expected);
    };
    let valid = |username: &str| review(json!(true), username);
    let refused = Err("does not accept the token");
    let no_account = Err("not that of a service");
    check("a service account", 201, valid(WEB_ACCOUNT), WEB);
    check(
        "not authenticated",
        201,
        review(json!(false), WEB_ACCOUNT),
        refused,
    );
    check("no verdict", 201, review(Value::Null, WEB_ACCOUNT), refused);
    check(
        "a verdict that is a string",
        201,
        review(json!("true"), WEB_ACCOUNT),
        refused,
    );
    check(
        "a reviewer without permission",
        403,
        valid(WEB_ACCOUNT),
        Err("it answers 403"),
    );
    check("a person", 201, valid("ann"), no_account);
    check("a node", 201, valid("system:node:shop:web"), no_account);
    check(
        "no name",
        201,
        valid("system:serviceaccount:shop"),
        no_account,
    );
    check(
        "a further colon",
        201,
        valid("system:serviceaccount:shop:web:a"),
        no_account,
    );
    check(
        "a path as the name",
        201,
        valid("system:serviceaccount:shop:a/../web"),
        no_account,
    );
    check(
        "a deleted account",
        201,
        valid("system:serviceaccount:shop:db"),
        Err("it answers 404"),
    );
}

#[test]
fn a_rule_sees_the_namespace_the_name_and_the_uid() {
    let api = Provider::start();
    api.serve(REVIEW_PATH, 201, &review(json!(true), WEB_ACCOUNT));
    for (case, annotation, selector, expected) in [
        ("its namespace", "", "serviceaccount.namespace == shop", WEB),
        (
            "another namespace",
            "",
            "serviceaccount.namespace == default",
            DENIED,
        ),
        ("its uid", "", "serviceaccount.uid == u1", WEB),
        (
            "an annotation replaces the name",
            "cart",
            "",
            Ok("service cart"),
        ),
        (
            "also in selectors",
            "cart",
            "serviceaccount.name == web",
            DENIED,
        ),
        (
            "an annotation that is not a name",
            "*",
            "",
            Err("does not produce a valid name"),
        ),
    ] {
        let annotations = json!({ "consul.hashicorp.com/service-name": annotation });
        api.serve(
            ACCOUNT_PATH,
            200,
            &json!({ "metadata": { "annotations": annotations } }),
        );
        assert_outcome(case, log_in(&api, selector), expected);
    }
}

#[test]
fn the_reviewer_asks_about_the_token_of_the_pod() {
    let api = Provider::start();
    assert!(log_in(&api, "").is_err());
    let request = api.take_requests().concat();
    assert!(
        request.contains("authorization: Bearer reviewer\r\n"),
        "{request}"
    );
    assert!(
        request.contains(r#""spec":{"token":"of-the-pod"}"#),
        "{request}"
    );
}
