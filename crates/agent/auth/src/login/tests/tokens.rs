//! Which auth method a login reaches, and which token it gets from all the rules together.
//!
//! Source: Consul 2.1 documentation, "ACL auth methods"; recording acl/login.

use serde_json::json;
use tribune_cluster::login::{LoginOutcome, LoginStep};
use tribune_state::acl::{AclRow, BindingDetails, Details, MethodDetails, PolicyDetails};

use super::provider::Issuer;
use super::{DENIED, METHOD, Server, WEB, describe, jwt_method, method_row, rule, service_of_user};
use crate::agent_tokens::new_id;
use crate::tests::assert_outcome;

fn bearer() -> LoginStep {
    let token = Issuer::trusted().sign(&json!({ "user": "Web", "team": "shop" }));
    LoginStep::Bearer(token.as_str().into())
}

#[test]
fn a_login_uses_only_its_own_method_and_its_rules() {
    let server = Server::new(jwt_method(), &[service_of_user()]);
    server.store(method_row("other", jwt_method()));
    let by_browser = LoginStep::Begin {
        redirect_uri: String::new(),
        client_nonce: "n".into(),
    };
    for (case, method, step, expected) in [
        ("the method with the rule", METHOD, bearer(), WEB),
        ("its name in upper case", "SSO", bearer(), WEB),
        (
            "another method with the same key",
            "other",
            bearer(),
            DENIED,
        ),
        (
            "an unknown method",
            "nosuch",
            bearer(),
            Err("denied: ACL not found"),
        ),
        (
            "a step of another type",
            METHOD,
            by_browser,
            Err("log in with -type=jwt"),
        ),
    ] {
        assert_outcome(case, describe(server.send(method, step)), expected);
    }
}

/// The cluster has the role `shop` and the policy `web`.
#[track_caller]
fn check(case: &str, rules: &[BindingDetails], expected: Result<&str, &str>) {
    let server = Server::new(jwt_method(), rules);
    let policy = PolicyDetails {
        text: String::new(),
        rules: [].into(),
        datacenters: Vec::new(),
    };
    for (name, details) in [
        ("shop", Details::Role(Vec::new())),
        ("web", Details::Policy(policy)),
    ] {
        server.store(AclRow {
            name: name.to_owned(),
            ..AclRow::new(&new_id(), details)
        });
    }
    assert_outcome(case, describe(server.send(METHOD, bearer())), expected);
}

#[test]
fn a_token_gets_the_grants_of_all_matching_rules() {
    let role = |name: &str| rule("", "role", name);
    let service = service_of_user;
    check("no rules", &[], DENIED);
    check("a role", &[role("${value.team}")], Ok("role shop"));
    check(
        "a policy",
        &[rule("", "policy", "${value.user}")],
        Ok("policy web"),
    );
    check(
        "two rules",
        &[role("shop"), service()],
        Ok("role shop, service web"),
    );
    check("the same grant twice", &[service(), service()], WEB);
    check(
        "one rule of two matches",
        &[rule("value.team == a", "role", "shop"), service()],
        WEB,
    );
    check(
        "a missing role is skipped",
        &[role("nosuch"), service()],
        WEB,
    );
    check("only a missing role", &[role("nosuch")], DENIED);
    check("a policy is not a role", &[role("web")], DENIED);
    check(
        "one rule of two fails",
        &[role("${value.company}"), service()],
        Err("binding rule"),
    );
}

/// The cluster's clock stands at zero, so the expiry of a token is its lifetime.
#[test]
fn the_method_decides_where_and_how_long_its_tokens_are_valid() {
    const HOUR_NS: i64 = 3_600_000_000_000;
    for (case, locality, token_ttl_ns, is_local, expires_ms) in [
        ("the defaults", "", 0, true, None),
        ("local for an hour", "local", HOUR_NS, true, Some(3_600_000)),
        ("global", "global", 0, false, None),
    ] {
        let method = MethodDetails {
            token_locality: locality.to_owned(),
            token_ttl_ns,
            ..jwt_method()
        };
        let outcome = Server::new(method, &[service_of_user()]).send(METHOD, bearer());
        let LoginOutcome::Token { row, .. } = &outcome else {
            panic!("{case}: {outcome:?}")
        };
        let token = row.token().unwrap();
        assert_eq!(
            (token.is_local, token.expires_ms),
            (is_local, expires_ms),
            "{case}"
        );
        assert_eq!(token.method, METHOD, "{case}");
    }
}
