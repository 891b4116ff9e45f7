//! Whom a binding rule selects, what it grants, and which rules can be stored.
//!
//! Source: docs/user/access/login.md; docs/reference/details/consul-differences.md; Consul 2.1
//! documentation, "ACL binding rule HTTP API"; recording acl/login.

use serde_json::{Value, json};
use tribune_state::acl::BindingDetails;

use super::provider::Issuer;
use super::{DENIED, METHOD, Server, WEB, jwt_method, method_row, rule, service_of_user};
use crate::login::{Method, check_rule};
use crate::tests::assert_outcome;

const INVALID_NAME: Result<&str, &str> = Err("does not produce a valid name");

#[track_caller]
fn check_grant(case: &str, rule: BindingDetails, claims: &Value, expected: Result<&str, &str>) {
    let found = Server::new(jwt_method(), &[rule]).log_in(&Issuer::trusted().sign(claims));
    assert_outcome(case, found, expected);
}

#[track_caller]
fn check_selector(case: &str, selector: &str, claims: &Value, is_selected: bool) {
    let expected = if is_selected { WEB } else { DENIED };
    check_grant(case, rule(selector, "service", "web"), claims, expected);
}

fn templated(template: &str, variable: Option<&str>) -> BindingDetails {
    BindingDetails {
        variable: variable.map(str::to_owned),
        ..rule("", "templated-policy", template)
    }
}

#[test]
fn a_selector_compares_the_mapped_claims() {
    let ann = &json!({
        "user": "ann", "team": "shop", "groups": ["dev", "ops"], "company": { "name": "acme" },
    });
    check_selector("no selector", "", ann, true);
    check_selector("an equal value", "value.team == shop", ann, true);
    check_selector("another value", "value.team == sho", ann, false);
    check_selector("another case", "value.team == Shop", ann, false);
    check_selector("a nested claim", "value.company == acme", ann, true);
    check_selector("a pattern", "value.user matches `^a.n$`", ann, true);
    check_selector("a member of a list", "ops in list.groups", ann, true);
    check_selector("a part of a member", "op in list.groups", ann, false);
    check_selector(
        "both of two tests",
        "value.user == ann and dev in list.groups",
        ann,
        true,
    );
    check_selector(
        "one of two tests",
        "value.user == bob and dev in list.groups",
        ann,
        false,
    );
}

#[test]
fn a_claim_is_compared_as_a_string() {
    check_selector("a number", "value.team == `7`", &json!({ "team": 7 }), true);
    check_selector(
        "a boolean",
        "value.team == `true`",
        &json!({ "team": true }),
        true,
    );
    check_selector(
        "one value as a list",
        "ops in list.groups",
        &json!({ "groups": "ops" }),
        true,
    );
    check_selector(
        "commas",
        "ops in list.groups",
        &json!({ "groups": "dev,ops" }),
        false,
    );
    check_selector(
        "a pattern as claim",
        "value.team == shop",
        &json!({ "team": ".*" }),
        false,
    );
    let selector = json!({ "team": "a\" or value.team != \"" });
    check_selector(
        "a selector as claim",
        "value.team == shop",
        &selector,
        false,
    );

    let not_scalar = Err("is not a string, a number or a boolean");
    check_grant(
        "a list as a value",
        service_of_user(),
        &json!({ "user": ["web"] }),
        not_scalar,
    );
    let nested = json!({ "user": "web", "groups": [{ "name": "ops" }] });
    check_grant(
        "an object in a list",
        service_of_user(),
        &nested,
        not_scalar,
    );
}

#[test]
fn a_missing_claim_is_empty_and_an_unknown_one_selects_nobody() {
    let missing = &json!({});
    let null = &json!({ "team": null });
    let shop = &json!({ "team": "shop" });
    let not_guests = "team in value and value.team != guests";
    check_selector("a present claim", "team in value", shop, true);
    check_selector("a missing claim", "team in value", missing, false);
    check_selector("a null claim", "team in value", null, false);
    check_selector("missing is empty", "value.team == ``", missing, true);
    check_selector(
        "missing differs from a name",
        "value.team != guests",
        missing,
        true,
    );
    check_selector(
        "missing matches no name",
        "value.team matches shop",
        missing,
        false,
    );
    check_selector("a missing list", "guests not in list.groups", missing, true);
    check_selector("all teams but one", not_guests, shop, true);
    check_selector(
        "that one team",
        not_guests,
        &json!({ "team": "guests" }),
        false,
    );
    check_selector("no team", not_guests, missing, false);

    check_selector("not mapped", "value.taem != guests", shop, false);
    check_selector("not mapped, as a key", "taem not in value", shop, false);
    check_selector(
        "mapped only as a value",
        "guests not in list.team",
        shop,
        false,
    );
    check_selector(
        "a field of Kubernetes",
        "serviceaccount.name != guests",
        shop,
        false,
    );

    let elsewhere = &json!({ "team": "shop", "_claim_names": { "groups": "source1" } });
    check_selector(
        "a claim that is elsewhere",
        "guests not in list.groups",
        elsewhere,
        false,
    );
    check_selector("the other claims", "value.team == shop", elsewhere, true);
}

#[test]
fn a_claim_fills_in_a_name_only_if_the_result_is_plain() {
    let check = |case: &str, user: &str, expected: Result<&str, &str>| {
        check_grant(
            case,
            service_of_user(),
            &json!({ "user": user, "team": "shop" }),
            expected,
        );
    };
    check("a plain name", "web", WEB);
    check("upper case", "Web", WEB);
    check("hyphens and underscores", "web-1_a", Ok("service web-1_a"));
    check("an empty claim", "", INVALID_NAME);
    check("a wildcard", "*", INVALID_NAME);
    check("a dot", "web.db", INVALID_NAME);
    check("a hyphen at the end", "web-", INVALID_NAME);
    check("a line break", "web\n", INVALID_NAME);
    check(
        "a rule",
        r#"web" { policy = "write" } service_prefix ""#,
        INVALID_NAME,
    );
    check("another variable", "${value.team}", INVALID_NAME);
    check(
        "the Kelvin sign, whose lower case is k",
        "\u{212a}v",
        INVALID_NAME,
    );
    check("257 bytes", &"a".repeat(257), INVALID_NAME);
}

#[test]
fn each_type_of_rule_grants_its_own_kind() {
    let web = &json!({ "user": "web", "team": "shop" });
    let service = |name: &str| rule("", "service", name);
    check_grant(
        "two claims",
        service("${value.team}-${value.user}"),
        web,
        Ok("service shop-web"),
    );
    check_grant("spaces in a variable", service("${ value.user }"), web, WEB);
    check_grant(
        "the method",
        service("${auth_method_name}"),
        web,
        Ok("service sso"),
    );
    check_grant(
        "a node",
        rule("", "node", "${value.user}"),
        web,
        Ok("node web in dc1"),
    );
    check_grant(
        "a template",
        templated("builtin/dns", None),
        web,
        Ok("builtin/dns"),
    );
    let named = templated("builtin/service", Some("${value.user}"));
    check_grant(
        "a template with a name",
        named.clone(),
        web,
        Ok("builtin/service for web"),
    );
    check_grant(
        "an invalid name for it",
        named,
        &json!({ "user": "*" }),
        INVALID_NAME,
    );
    check_grant(
        "a missing claim",
        service_of_user(),
        &json!({}),
        INVALID_NAME,
    );
    let elsewhere = &json!({ "user": "web", "_claim_names": { "team": "source1" } });
    check_grant(
        "a claim that is elsewhere",
        service("${value.team}web"),
        elsewhere,
        DENIED,
    );
}

#[test]
fn a_rule_is_stored_only_if_it_can_grant_something() {
    let method = Method::of(&method_row(METHOD, jwt_method())).unwrap();
    let check = |case: &str, rule: BindingDetails, expected: Result<&str, &str>| {
        let found = check_rule(&method, &rule).map_err(|error| error.to_string());
        assert_outcome(case, found.map(|()| "stored".to_owned()), expected);
    };
    let stored = Ok("stored");
    let unknown = Err("unknown variable accessed");
    check(
        "a service",
        rule("value.user == web", "service", "${value.user}"),
        stored,
    );
    check(
        "a role that does not exist yet",
        rule("", "role", "none-${value.user}"),
        stored,
    );
    check(
        "a built-in policy",
        rule("", "policy", "builtin/global-read-only"),
        stored,
    );
    check(
        "a template",
        templated("builtin/service", Some("web")),
        stored,
    );
    check(
        "a claim that is not mapped yet",
        rule("value.other == a", "node", "a"),
        stored,
    );
    check("no type", rule("", "", "a"), Err("no BindType is set"));
    check(
        "no name",
        rule("", "service", ""),
        Err("no BindName is set"),
    );
    check(
        "an unknown type",
        rule("", "bogus", "a"),
        Err(r#"unknown BindType "bogus""#),
    );
    check(
        "an unknown field",
        rule("nosuch == 1", "service", "a"),
        Err("Selector is invalid"),
    );
    check(
        "half a selector",
        rule("value.user ==", "service", "a"),
        Err("Selector is invalid"),
    );
    check(
        "an unknown variable",
        rule("", "service", "${value.nosuch}"),
        unknown,
    );
    check(
        "a list in a name",
        rule("", "service", "${list.groups}"),
        unknown,
    );
    check(
        "a variable of Kubernetes",
        rule("", "service", "${serviceaccount.name}"),
        unknown,
    );
    check(
        "an open brace",
        rule("", "service", "${value.user"),
        Err("closing brace"),
    );
    check("a slash in a role", rule("", "role", "a/b"), INVALID_NAME);
    check(
        "an unknown template",
        templated("builtin/nosuch", None),
        INVALID_NAME,
    );
    check(
        "a template without its name",
        templated("builtin/service", None),
        INVALID_NAME,
    );
    let with_variable = BindingDetails {
        variable: Some("a".to_owned()),
        ..service_of_user()
    };
    check(
        "variables for a service",
        with_variable,
        Err("only a templated policy"),
    );
}
