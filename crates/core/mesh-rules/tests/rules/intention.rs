//! What a proxy decides, against a naive model of precedence.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};
use tribune_balancer_core::matcher::path;
use tribune_mesh_model::entry::Action;
use tribune_mesh_model::{EntryTables, WILDCARD};
use tribune_mesh_rules::http_matching::Request;
use tribune_mesh_rules::intention::{Call, CallerRules, Intention, IntentionIndex, Policy};

use crate::entries::{intentions, with_http};

/// What the proxy of db decides on a request from web.
fn allows(entries: &EntryTables, default: bool, method: &str, path: &str, role: &[&str]) -> bool {
    let header = &|_: &str| role.iter().map(ToString::to_string).collect();
    let request = Request {
        method,
        path: &path::normalized(path),
        query: "",
        header,
    };
    Policy::new(&CallerRules::new(entries, default).of("db"))
        .of("web")
        .allows_request(&request)
}

fn with_permissions(permissions: Value) -> EntryTables {
    with_http(&[intentions(
        "db",
        json!([{ "Name": "web", "Permissions": permissions }]),
    )])
}

#[test]
fn the_path_of_a_rule_may_have_any_spelling() {
    for (rule, denied) in [
        ("/café", "/caf%c3%a9"),
        ("/caf%c3%a9", "/café"),
        ("/a b", "/a%20b"),
        ("/%7Eu", "/~u"),
        ("/x//y", "/x/y/z"),
        ("/.", "/.git"),
    ] {
        let entries =
            with_permissions(json!([{ "Action": "deny", "HTTP": { "PathPrefix": rule } }]));
        assert!(!allows(&entries, true, "GET", denied, &[]), "{rule}");
        assert!(allows(&entries, true, "GET", "/other", &[]), "{rule}");
    }
}

#[test]
fn no_spelling_of_a_path_or_a_header_passes_a_deny() {
    let entries = with_permissions(json!([
        { "Action": "deny", "HTTP": { "PathPrefix": "/admin" } },
        { "Action": "deny", "HTTP": { "Header": [{ "Name": "Role", "Exact": "root" }] } },
        { "Action": "deny", "HTTP": { "PathRegex": "/[a-z]+/secret" } },
    ]));
    let denied = "/admin //admin /./admin /a/../admin /%61dmin /a/%2e%2E/admin /a/..%2fadmin \
                  /a\\..\\admin /a/..;x/admin /;x/admin /%2Fadmin /../admin /a//secret";
    for path in denied.split(' ') {
        assert!(!allows(&entries, true, "GET", path, &[]), "{path}");
    }
    for path in [
        "/",
        "/a/admin",
        "/a%2Fb",
        "/%2561dmin",
        "/%%361dmin",
        "/a/secrets",
    ] {
        assert!(allows(&entries, true, "GET", path, &["guest"]), "{path}");
    }
    assert!(!allows(&entries, true, "GET", "/", &["guest", "root"]));
}

#[test]
fn an_intention_that_needs_a_jwt_denies_and_says_so() {
    let mut sent = intentions("db", json!([{ "Name": "web", "Action": "allow" }]));
    sent["JWT"] = json!({ "Providers": [{ "Name": "okta" }] });
    let entry = tribune_mesh_model::entry::Entry::decode(&sent).unwrap();
    assert!(tribune_mesh_rules::warnings::of_entry(&entry)[0].contains("deny all"));
    assert!(!allows(&with_http(&[sent]), true, "GET", "/", &[]));
}

#[test]
fn the_intention_of_a_peer_is_not_for_a_local_service_of_that_name() {
    let sources = json!([{ "Name": "web", "Peer": "east", "Action": "allow" }]);
    assert!(!allows(
        &with_http(&[intentions("db", sources)]),
        false,
        "GET",
        "/",
        &[]
    ));
}

/// A permission, or a request and the default policy.
#[derive(Clone, Copy, Debug)]
struct Case {
    allows: bool,
    path: &'static str,
    method: &'static str,
    role: Option<&'static str>,
}

/// By destination and source: the action, and the permissions that replace it.
type Model = BTreeMap<[&'static str; 2], (bool, Vec<Case>)>;

fn case() -> impl Strategy<Value = Case> {
    let path = select(&["/", "/a", "/a/b", "/c"][..]);
    let role = select(&[None, Some("x"), Some("y")][..]);
    (any::<bool>(), path, select(&["GET", "PUT"][..]), role).prop_map(
        |(allows, path, method, role)| Case {
            allows,
            path,
            method,
            role,
        },
    )
}

fn model() -> impl Strategy<Value = Model> {
    let pair = [
        select(&["db", "api", "*"][..]),
        select(&["web", "api", "*"][..]),
    ];
    btree_map(pair, (any::<bool>(), vec(case(), 0..3)), 0..7).prop_map(|mut model| {
        for ([destination, _], (_, permissions)) in &mut model {
            permissions.retain(|_| *destination != WILDCARD);
        }
        model
    })
}

fn entries_of(model: &Model) -> EntryTables {
    let mut sources = BTreeMap::<_, Vec<Value>>::new();
    for ([destination, source], (allows, permissions)) in model {
        let permission = |case: &Case| {
            let header = case
                .role
                .map(|role| json!({ "Name": "role", "Exact": role }));
            let http = json!({ "PathPrefix": case.path, "Methods": case.method, "Header": header });
            json!({ "Action": Action::of(case.allows).to_string(), "HTTP": http })
        };
        sources.entry(destination).or_default().push(json!({
            "Name": source,
            "Action": permissions.is_empty().then(|| Action::of(*allows).to_string()),
            "Permissions": Value::from_iter(permissions.iter().map(permission)),
        }));
    }
    with_http(
        &sources
            .into_iter()
            .map(|(name, all)| intentions(name, all.into()))
            .collect::<Vec<_>>(),
    )
}

proptest! {
    #[test]
    fn the_proxy_and_the_api_decide_as_a_naive_model_does(model in model(), sent in case()) {
        let (entries, default) = (entries_of(&model), sent.allows);
        let by_precedence = [["db", "web"], ["db", "*"], ["*", "web"], ["*", "*"]];
        let fits = |rule: &&Case| {
            sent.path.starts_with(rule.path)
                && rule.method == sent.method
                && (rule.role.is_none() || rule.role == sent.role)
        };
        let (request, connection) = match by_precedence.iter().find_map(|pair| model.get(pair)) {
            None => (default, default),
            Some((allows, all)) if all.is_empty() => (*allows, *allows),
            Some((_, all)) => (all.iter().find(fits).map_or(default, |rule| rule.allows), false),
        };
        let path = format!("/z/..{}", sent.path);
        let is_allowed = allows(&entries, default, sent.method, &path, sent.role.as_slice());
        prop_assert_eq!(is_allowed, request);
        let decision = Policy::new(&CallerRules::new(&entries, default).of("db")).of("web");
        prop_assert_eq!(decision.allows_connection(false), connection);
        let found = Intention::find(&entries, Call { source: "web", destination: "db" });
        prop_assert_eq!(found.map_or(default, |intention| intention.allows()), connection);
    }
}

#[test]
fn the_rules_of_several_services_are_in_the_order_of_their_intentions() {
    let allow = |name: &str| json!({ "Name": name, "Action": "allow" });
    let entries = with_http(&[
        intentions("db", json!([allow("*"), allow("web")])),
        intentions("*", json!([allow("*"), allow("job")])),
    ]);
    let caller_rules = CallerRules::new(&entries, false);
    for destination in ["db", "DB", "other", "*"] {
        let mut rules = caller_rules.of(destination);
        assert!(!rules.pop().unwrap().allows);
        let names: Vec<String> = rules.into_iter().map(|rule| rule.name).collect();
        let expected: Vec<String> = Intention::to(&entries, destination)
            .iter()
            .map(Intention::name)
            .collect();
        assert_eq!(names, expected, "{destination}");
    }
}

#[test]
fn the_index_agrees_with_a_search() {
    let allow = |name: &str| json!({ "Name": name, "Action": "allow" });
    let entries = with_http(&[
        intentions("db", json!([allow("*"), allow("web")])),
        intentions("api", json!([allow("web")])),
        intentions("*", json!([allow("job"), allow("web")])),
    ]);
    let mut index = IntentionIndex::new(&entries);
    for destination in ["db", "DB", "api", "other", "*"] {
        for source in ["web", "Web", "job", "other", "*"] {
            let call = Call {
                source,
                destination,
            };
            let searched = Intention::find(&entries, call).map(|intention| intention.name());
            assert_eq!(index.find(call).map(Intention::name), searched, "{call:?}");
        }
    }
    let call = Call {
        source: "job",
        destination: "api",
    };
    assert_eq!(
        index.find(call).map(Intention::name).as_deref(),
        Some("job => *")
    );
}
