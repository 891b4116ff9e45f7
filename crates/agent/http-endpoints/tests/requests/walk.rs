//! Sends odd requests to every row of the table of routes: none makes a handler panic or wait for
//! ever. New routes are included without a change here.

use std::fmt::Write as _;
use std::time::Duration;

use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use proptest::prelude::*;
use proptest::string::string_regex;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tribune_http_api::api::lifecycle::{ReloadOutcome, ReloadRequest};
use tribune_http_api::api::parts::AgentParts;
use tribune_http_api::route::Route;
use tribune_http_endpoints::ROUTES;

use super::memory::{Agent, ask, parts_of, send};

/// The parameters of all routes.
const NAMES: [&str; 41] = [
    "acquire",
    "cached",
    "cas",
    "consistent",
    "dc",
    "enable",
    "filter",
    "flags",
    "format",
    "hash",
    "index",
    "keys",
    "kind",
    "leader",
    "logjson",
    "loglevel",
    "max_stale",
    "merge-central-config",
    "name",
    "near",
    "node",
    "node-meta",
    "note",
    "ns",
    "partition",
    "passing",
    "peer",
    "pretty",
    "prune",
    "raw",
    "reason",
    "recurse",
    "release",
    "replace-existing-checks",
    "segment",
    "separator",
    "service",
    "stale",
    "tag",
    "wait",
    "wan",
];

/// Valid and invalid values.
const VALUES: [&str; 22] = [
    "",
    "0",
    "1",
    "-1",
    "18446744073709551615",
    "18446744073709551616",
    "1s",
    "-1s",
    "9999999h",
    "1",
    "true",
    "maybe",
    "dc1",
    "INFO",
    "prometheus",
    "a:b",
    ":",
    "_agent",
    "ingress-gateway",
    "ID==x",
    "Node matches \"(\"",
    "%zz",
];

/// The rest of a path: existing, unknown and invalid names.
fn rest() -> impl Strategy<Value = String> {
    prop_oneof![
        prop::sample::select(vec![
            "", "t", "web", "node1", "web/t", "nosuch", "%ff", "%2f", "a%00"
        ])
        .prop_map(str::to_owned),
        "\\PC{0,12}",
    ]
}

fn query() -> impl Strategy<Value = String> {
    let value = prop_oneof![
        2 => prop::sample::select(&VALUES[..]).prop_map(str::to_owned),
        1 => "[-0-9a-z=\" ]{0,9}",
    ];
    let pair = (prop::sample::select(&NAMES[..]), value);
    let pairs = prop::collection::vec(pair, 0..4).prop_map(|pairs| {
        let mut query = String::new();
        for (name, value) in pairs {
            let _ = write!(query, "{name}={value}&");
        }
        query
    });
    prop_oneof![4 => pairs, 1 => "\\PC{0,20}"]
}

fn body() -> impl Strategy<Value = Vec<u8>> {
    let field =
        "\"(Name|Node|Address|ID|TTL|Status|Coord|Verb|Key)\":(\"[a-z]{0,3}\"|[0-9]|null),?";
    let object = format!("\\{{({field}){{0,4}}\\}}?");
    let ops = format!("\\[\\{{\"(KV|Node|Service|Check)\":\\{{({field}){{0,3}}\\}}\\}}\\]");
    let bytes = |regex: &str| string_regex(regex).unwrap().prop_map(String::into_bytes);
    prop_oneof![any::<Vec<u8>>(), bytes(&object), bytes(&ops)]
}

/// Longer than the longest wait of a blocking query: ten minutes plus a sixteenth.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15 * 60);

/// All parts of a running agent, so that no route reports a missing one.
fn parts(tasks: &mut JoinSet<()>) -> AgentParts {
    let (reload, mut requests) = mpsc::channel::<ReloadRequest>(1);
    tasks.spawn(async move {
        while let Some(answer) = requests.recv().await {
            // The caller may be gone.
            let _ = answer.send(Ok(ReloadOutcome::default()));
        }
    });
    parts_of(reload)
}

/// The path for a route and this rest. For `join`, it is an address of this machine.
fn path(route: &Route, rest: &str) -> String {
    match route.pattern {
        "/v1/agent/join/" => format!("{}127.0.0.1:1", route.pattern),
        pattern if pattern.ends_with('/') => format!("{pattern}{rest}"),
        pattern => pattern.to_owned(),
    }
}

/// Sends a request to every route with each of its methods, and with one that it may not have.
async fn walk(rest: &str, query: &str, body: &[u8]) {
    let mut tasks = JoinSet::new();
    let agent = Agent::start_with(parts(&mut tasks)).await;
    let service = r#"{"Name":"web","Port":1,"Check":{"TTL":"1m"}}"#;
    assert_eq!(
        ask(&agent.api, "PUT /v1/agent/service/register", service)
            .await
            .0,
        200
    );
    let json = Some(HeaderValue::from_static("application/json"));
    for route in ROUTES {
        let target = format!("{}?{query}", path(route, rest));
        for method in [Method::GET, Method::PUT, Method::POST, Method::DELETE] {
            if route.action(&method).is_none() && method != Method::POST {
                continue;
            }
            let request = format!("{method} {target:?}");
            let answer = send(&agent.api, method, &target, body);
            // The paused clock advances while all tasks wait.
            let reply = tokio::time::timeout(ANSWER_TIME_MAX, answer).await;
            let reply = reply.unwrap_or_else(|_| panic!("{request} is never answered"));
            let status = reply.status;
            assert!(status.as_u16() >= 200, "{request}: {status}");
            // An error has at most the escaped request and some words. Other answers are JSON.
            let sent = target.len() + body.len();
            let is_short = reply.body.len() <= 1024 + 8 * sent;
            let is_error = !status.is_success() && reply.headers.get(CONTENT_TYPE) != json.as_ref();
            assert!(
                !is_error || is_short,
                "{request}: {status} {:?}",
                reply.body
            );
        }
    }
    agent.stop().await;
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn no_request_makes_a_handler_panic_or_wait_for_ever(
        rest in rest(),
        query in query(),
        body in body(),
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(walk(&rest, &query, &body));
    }
}

#[test]
fn the_walk_has_all_parts_of_the_agent() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let mut tasks = JoinSet::new();
        let agent = Agent::start_with(parts(&mut tasks)).await;
        let mut missing = Vec::new();
        for route in ROUTES {
            for method in [Method::GET, Method::PUT, Method::POST, Method::DELETE] {
                let reply = send(&agent.api, method.clone(), &path(route, "x"), b"").await;
                let text = String::from_utf8_lossy(&reply.body).into_owned();
                if reply.status == 501 && PARTS.iter().any(|part| text.starts_with(part)) {
                    missing.push((method, route.pattern));
                }
            }
        }
        assert_eq!(missing, []);
        agent.stop().await;
    });
}

/// The texts of routes for missing parts of the agent.
const PARTS: [&str; 1] = ["the agent's own services"];
