//! Answers about all tokens agree with the answers about each of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;
use tribune_api::acl as wire;
use tribune_api::acl::insight::Explanation;
use tribune_http_api::Api;
use tribune_http_endpoints::ROUTES;
use tribune_state::Caller;
use tribune_state::acl::templates::{REPLICATION, TEMPLATES};
use tribune_state::acl::{NamedRules, Resolver, Resource, TokenRules};

use super::memory::{MemoryCluster, ask, config, parts};

/// The names in identities. One begins with another.
const NAMES: [&str; 3] = ["a", "ab", "b"];

/// An API whose callers may manage access control.
fn api(allows_by_default: bool) -> Arc<Api> {
    let policy = NamedRules {
        name: "p".into(),
        rules: [Resource::Acl.write("").rule()].into(),
    };
    let rules = TokenRules {
        policies: vec![policy],
        ..TokenRules::none(allows_by_default)
    };
    let mut cluster = MemoryCluster::new();
    cluster.permissions = Resolver::default().compile(&Caller::Anonymous, rules);
    let config = config("acl { enabled = true }");
    Arc::new(Api::new(ROUTES, config, Arc::new(cluster), None, parts()))
}

async fn answer(api: &Arc<Api>, request: &str, body: &str) -> String {
    let (status, text) = ask(api, request, body).await;
    assert_eq!(status, 200, "{request} {body}: {text}");
    text
}

/// Creates tokens with each kind of grant, and returns their accessors in the order of lists.
async fn create_tokens(api: &Arc<Api>) -> BTreeSet<String> {
    let rules = r#"service "ab" { policy = "deny" } node_prefix "a" { policy = "write" }"#;
    answer(
        api,
        "PUT /v1/acl/policy",
        &json!({"Name": "p", "Rules": rules}).to_string(),
    )
    .await;
    let role = json!({"Name": "r", "ServiceIdentities": [{"ServiceName": "b"}]});
    answer(api, "PUT /v1/acl/role", &role.to_string()).await;

    let templated = |template: &str, name: &str| {
        let variables = json!({ "Name": name });
        json!({"TemplatedPolicies": [{"TemplateName": template, "TemplateVariables": variables}]})
    };
    let mut tokens = vec![
        json!({"Description": "<no grants> & \u{2028}", "Local": true}),
        json!({"Name": "expiring", "ExpirationTime": "2200-01-01T00:00:00Z"}),
        json!({"Roles": [{"Name": "r"}], "ServiceIdentities": [{"ServiceName": "a"}]}),
        json!({"ServiceIdentities": [{"ServiceName": "b"}, {"ServiceName": "a"}]}),
        json!({"ServiceIdentities": [{"ServiceName": "b", "Datacenters": ["dc2"]}]}),
        json!({"NodeIdentities": [{"NodeName": "a", "Datacenter": "dc1"}]}),
        json!({"NodeIdentities": [{"NodeName": "a", "Datacenter": "dc2"}]}),
        json!({"TemplatedPolicies": [{"TemplateName": REPLICATION}]}),
    ];
    for name in NAMES {
        let identities = json!([{ "ServiceName": name }]);
        tokens.push(json!({"Policies": [{"Name": "p"}], "ServiceIdentities": identities}));
    }
    for template in TEMPLATES {
        if template.needs_name {
            tokens.extend(NAMES.map(|name| templated(template.name, name)));
        } else {
            tokens.push(json!({"TemplatedPolicies": [{"TemplateName": template.name}]}));
        }
    }
    let mut accessors = BTreeSet::new();
    for token in tokens {
        let created = answer(api, "PUT /v1/acl/token", &token.to_string()).await;
        accessors.insert(
            serde_json::from_str::<wire::Token>(&created)
                .unwrap()
                .accessor_id,
        );
    }
    accessors
}

/// Each resource. Also each name that a rule of a template has, and a shorter and a longer one.
fn subjects() -> BTreeSet<(Resource, String)> {
    let mut subjects = BTreeSet::from(Resource::ALL.map(|resource| (resource, String::new())));
    subjects.extend(["a", "*"].map(|name| (Resource::Intention, name.to_owned())));
    for template in TEMPLATES {
        let rules = NAMES.into_iter().flat_map(template.rules);
        for rule in rules.filter(|rule| !rule.name.is_empty()) {
            let mut shorter = rule.name.clone();
            shorter.pop();
            let names = [shorter, format!("{}z", rule.name), rule.name];
            subjects.extend(names.map(|name| (rule.resource, name)));
        }
    }
    subjects
}

async fn check_who_can(allows_by_default: bool) {
    let api = api(allows_by_default);
    let accessors = create_tokens(&api).await;
    let mut decisions = BTreeSet::new();
    for (resource, name) in subjects() {
        for access in ["read", "write", "read&recurse", "write&recurse"] {
            let question = format!("resource={resource}&name={name}&access={access}");
            let mut expected = Vec::new();
            for accessor in &accessors {
                let request = format!("GET /v1/acl/explain?accessor={accessor}&{question}");
                let one: Explanation =
                    serde_json::from_str(&answer(&api, &request, "").await).unwrap();
                decisions.insert(one.allow);
                expected.extend(one.allow.then_some((one.accessor_id, one.reason)));
            }
            let all = answer(&api, &format!("GET /v1/acl/who-can?{question}"), "").await;
            let all: Vec<Explanation> = serde_json::from_str(&all).unwrap();
            let found: Vec<_> = all
                .into_iter()
                .map(|one| (one.accessor_id, one.reason))
                .collect();
            assert_eq!(found, expected, "{question}");
        }
    }
    assert_eq!(decisions, [false, true].into());
}

#[tokio::test]
async fn who_can_agrees_with_explain_if_the_default_is_deny() {
    check_who_can(false).await;
}

#[tokio::test]
async fn who_can_agrees_with_explain_if_the_default_is_allow() {
    check_who_can(true).await;
}

#[tokio::test]
async fn the_list_of_tokens_has_the_bytes_of_each_token() {
    let api = api(false);
    let mut tokens = Vec::new();
    for accessor in create_tokens(&api).await {
        tokens.push(answer(&api, &format!("GET /v1/acl/token/{accessor}"), "").await);
    }
    assert_eq!(
        answer(&api, "GET /v1/acl/tokens", "").await,
        format!("[{}]", tokens.join(","))
    );
    assert_eq!(
        answer(&api, "GET /v1/acl/tokens?servicename=nobody", "").await,
        "[]"
    );
}
