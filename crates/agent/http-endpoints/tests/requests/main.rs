//! The rules of all routes, and a short test of each noun, with a cluster in memory. The recordings
//! check the exact answers.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests count as tests"
)]

mod acl;
mod agent;
mod bodies;
mod events;
mod feed;
mod fields;
mod front_doors;
mod logged;
mod memory;
mod metrics;
mod operations;
mod outcomes;
mod problems;
mod reads;
mod reference;
mod relay;
mod routes;
mod scripted;
mod sessions;
mod sidecars;
mod traffic;
mod ui;
mod walk;

use hyper::header::{ALLOW, HeaderValue, LOCATION};
use hyper::{Method, StatusCode as S};
use tribune_api::messages as m;
use tribune_http_api::dispatch::DEFAULT_POLICY;

use self::memory::{Agent, api, ask, script, send};

#[tokio::test]
async fn unknown_paths_and_methods_have_the_answers_of_consul() {
    let api = api("");
    script(
        &api,
        &[
            ("GET /v1/nosuch", "", S::NOT_FOUND, m::NO_SUCH_ENDPOINT),
            ("GET /nosuch", "", S::NOT_FOUND, m::NOT_V1),
            ("GET /v1", "", S::NOT_FOUND, m::NOT_V1),
            ("GET /v1/", "", S::NOT_FOUND, m::NO_SUCH_ENDPOINT),
            ("OPTIONS /v1/nosuch", "", S::NOT_FOUND, m::NO_SUCH_ENDPOINT),
            ("GET /v1/acl/list", "", S::NOT_FOUND, m::NO_SUCH_ENDPOINT),
            ("GET /v1/acl/policies", "", S::UNAUTHORIZED, m::ACL_DISABLED),
            (
                "PUT /v1/agent/token/agent",
                "{}",
                S::UNAUTHORIZED,
                m::ACL_DISABLED,
            ),
            (
                "GET /v1/operator/utilization",
                "",
                S::NOT_FOUND,
                m::UTILIZATION_ENTERPRISE,
            ),
            (
                "GET /v1/peerings",
                "",
                S::NOT_IMPLEMENTED,
                "peering: not implemented yet",
            ),
            (
                "PATCH /v1/kv/k",
                "",
                S::METHOD_NOT_ALLOWED,
                "method PATCH not allowed",
            ),
            ("GET /v1/kv/k%07", "", S::BAD_REQUEST, ""),
            ("GET /robots.txt", "", S::OK, m::ROBOTS),
        ],
    )
    .await;
}

#[tokio::test]
async fn force_leave_removes_a_node_outside_the_pool_only_if_it_is_lost() {
    let api = api("");
    for (check, status, is_lost) in [
        ("disk", "critical", false),
        ("serfHealth", "passing", false),
        ("serfHealth", "critical", true),
    ] {
        let check = format!(r#"{{"CheckID":"{check}","Name":"c","Status":"{status}"}}"#);
        let node = format!(r#"{{"Node":"gone","Address":"10.0.0.9","Check":{check}}}"#);
        assert_eq!(ask(&api, "PUT /v1/catalog/register", &node).await.0, 200);
        let (code, text) = ask(&api, "PUT /v1/agent/force-leave/gone", "").await;
        assert_eq!(code, if is_lost { 200 } else { 500 }, "{check}: {text}");
        let (_, nodes) = ask(&api, "GET /v1/catalog/nodes", "").await;
        assert_eq!(nodes.contains("gone"), !is_lost, "{check}");
    }
}

#[tokio::test]
async fn answers_have_the_allow_and_default_policy_headers() {
    let api = api("");
    for (method, status) in [
        (Method::OPTIONS, S::OK),
        (Method::HEAD, S::METHOD_NOT_ALLOWED),
    ] {
        let reply = send(&api, method, "/v1/kv/k", b"").await;
        assert_eq!(reply.status, status);
        assert_eq!(reply.headers[ALLOW], "OPTIONS,GET,PUT,DELETE");
        assert_eq!(reply.headers[DEFAULT_POLICY], "allow");
    }
}

#[tokio::test]
async fn paths_are_redirected_to_their_clean_form_with_their_parameters() {
    let api = api("");
    for (target, status, location) in [
        ("/v1/kv?a=1", 307, "/v1/kv/?a=1"),
        ("/v1/kv/a//b", 307, "/v1/kv/a/b"),
        ("/ui", 307, "/ui/"),
        ("/", 301, "/ui/"),
    ] {
        let reply = send(&api, Method::GET, target, b"").await;
        assert_eq!(reply.status.as_u16(), status, "{target}");
        assert_eq!(reply.headers[LOCATION], location);
        assert!(reply.body.starts_with(b"<a href=\"/"));
        assert!(send(&api, Method::PUT, target, b"").await.body.is_empty());
    }
}

#[tokio::test]
async fn a_ui_that_is_off_by_default_says_how_to_turn_it_on() {
    let mut config = std::sync::Arc::unwrap_or_clone(tribune_fixtures::config(""));
    config.ui.enabled = false;
    let cluster = tribune_fixtures::MemoryCluster::new();
    let api = memory::api_of(config.into(), std::sync::Arc::new(cluster));
    script(&api, &[("GET /ui/", "", S::NOT_FOUND, m::UI_DISABLED)]).await;
}

#[tokio::test]
async fn block_endpoints_refuses_requests() {
    let api = api(
        r#"ui_config { enabled = false } http_config { block_endpoints = ["/v1/catalog/node/"]
        allow_write_http_from = ["10.0.0.0/8"]
        response_headers { Access-Control-Allow-Origin = "*" } }"#,
    );
    script(
        &api,
        &[
            (
                "GET /v1/catalog/node/node1",
                "",
                S::FORBIDDEN,
                m::ENDPOINT_BLOCKED,
            ),
            ("PUT /v1/kv/a", "x", S::FORBIDDEN, m::ACCESS_RESTRICTED),
            ("GET /v1/catalog/nodes?cached", "", S::OK, "*"),
            ("GET /", "", S::OK, m::UI_DISABLED),
            ("GET /ui/", "", S::NOT_FOUND, m::NOT_V1),
        ],
    )
    .await;
    let reply = send(&api, Method::GET, "/nosuch", b"").await;
    assert_eq!(reply.headers["access-control-allow-origin"], "*");
}

#[tokio::test]
async fn allow_write_http_from_restricts_writes() {
    for (from, client, expected) in [
        ("", "192.0.2.1", true),
        (r#""10.0.0.0/8", "fd00::/8""#, "10.1.2.3", true),
        (r#""10.0.0.0/8", "fd00::/8""#, "::ffff:10.1.2.3", true),
        (r#""10.0.0.0/8", "fd00::/8""#, "fd12::1", true),
        (r#""10.0.0.0/8", "fd00::/8""#, "127.0.0.1", false),
        (r#""::/0""#, "10.1.2.3", false),
    ] {
        let api = api(&format!(
            "http_config {{ allow_write_http_from = [{from}] }}"
        ));
        assert_eq!(
            tribune_http_api::dispatch::guards::may_write(&api, client.parse().unwrap()),
            expected,
            "{from} {client}"
        );
    }
}

#[tokio::test]
async fn escapes_do_not_bypass_block_endpoints() {
    let blocked = r#"["/v1/kv/secret", "/v1/agent/service/"]"#;
    let api = api(&format!("http_config {{ block_endpoints = {blocked} }}"));
    for target in [
        "/v1/kv/secret/a?raw",
        "/v1/kv/%73ecret/a",
        "/v1/kv/.%2Fsecret/a",
        "/v1/kv/x%2F..%2Fsecret/a",
        "/v1/kv/..%2F..%2Fsecret/a",
        "/v1/kv/x/%2E.%2Fsecret/a",
        "/v1/kv/%2Fsecret/a",
        "/v1/kv/%2F%2Fsecret",
        "/v1/agent/service/.%2Fweb",
    ] {
        for method in [Method::GET, Method::PUT, Method::DELETE] {
            let reply = send(&api, method, target, b"").await;
            assert_eq!(reply.status, S::FORBIDDEN, "{target}");
        }
    }
    ask(&api, "PUT /v1/kv/public/secret", "").await;
    assert_eq!(ask(&api, "GET /v1/kv/public/secret", "").await.0, 200);
}

#[tokio::test]
async fn the_ui_is_served_at_its_content_path() {
    let api = api(r#"ui_config { content_path = "/pages/all/" }"#);
    for (target, status, location) in [
        ("/", 301, Some("/pages/all/")),
        ("/pages/all", 307, Some("/pages/all/")),
        ("/pages/all/", 200, None),
        ("/pages/all/services", 200, None),
        ("/ui/", 404, None),
        ("/pages/", 404, None),
    ] {
        let reply = send(&api, Method::GET, target, b"").await;
        assert_eq!(reply.status.as_u16(), status, "{target}");
        assert_eq!(
            reply.headers.get(LOCATION).map(HeaderValue::as_bytes),
            location.map(str::as_bytes)
        );
    }
}

#[tokio::test]
async fn the_ui_can_be_served_at_the_root_and_hides_no_route() {
    for (ui_enabled, text) in [(true, "*"), (false, m::UI_DISABLED)] {
        let config = format!("ui_config {{ content_path = \"/\" enabled = {ui_enabled} }}");
        let exchanges = [
            ("GET /", "", S::OK, text),
            ("GET /ui/", "", S::NOT_FOUND, m::NOT_V1),
            ("GET /v1/nosuch", "", S::NOT_FOUND, m::NO_SUCH_ENDPOINT),
            ("GET /v1/status/leader", "", S::OK, "*"),
        ];
        script(&api(&config), &exchanges).await;
    }
}

#[tokio::test]
async fn the_ui_counts_the_rows_that_it_omits() {
    let api = api("");
    for number in 0..502 {
        assert_eq!(
            ask(&api, &format!("PUT /v1/kv/key{number:03}"), "").await.0,
            200
        );
    }
    let (_, html) = ask(&api, "GET /ui/", "").await;
    assert!(html.contains("<h2>Keys (502)</h2>"), "{html}");
    assert!(
        html.contains("key499") && !html.contains("key500"),
        "{html}"
    );
    assert!(html.contains("and 2 more"), "{html}");
}

#[tokio::test]
async fn keys_can_be_written_read_and_deleted() {
    let api = api("");
    let flags = "Conflicting flags: acquire=x&cas=1";
    script(
        &api,
        &[
            ("GET /v1/kv/a", "", S::NOT_FOUND, ""),
            ("PUT /v1/kv/a?flags=7", "8080", S::OK, "true"),
            ("PUT /v1/kv/a?cas=0", "x", S::OK, "false"),
            ("GET /v1/kv/a?raw", "", S::OK, "8080"),
            ("GET /v1/kv/?keys", "", S::OK, "[\"a\"]"),
            ("PUT /v1/kv/", "x", S::BAD_REQUEST, m::MISSING_KEY),
            ("PUT /v1/kv/a?cas=1&acquire=x", "", S::BAD_REQUEST, flags),
            (
                "PUT /v1/kv/a?acquire=",
                "",
                S::INTERNAL_SERVER_ERROR,
                "raft apply failed: missing session",
            ),
            (
                "GET /v1/kv/a?dc=nowhere",
                "",
                S::INTERNAL_SERVER_ERROR,
                m::NO_PATH_TO_DATACENTER,
            ),
            ("DELETE /v1/kv/a", "", S::OK, "true"),
            ("GET /v1/kv/a", "", S::NOT_FOUND, ""),
        ],
    )
    .await;
}

#[tokio::test]
async fn pretty_indents_json_and_reads_have_an_index() {
    let api = api("");
    ask(&api, "PUT /v1/kv/a", "1").await;
    let expected =
        r#"[{"LockIndex":0,"Key":"a","Flags":0,"Value":"MQ==","CreateIndex":11,"ModifyIndex":11}]"#;
    assert_eq!(ask(&api, "GET /v1/kv/a", "").await.1, expected);
    let reply = send(&api, Method::GET, "/v1/kv/a?pretty", b"").await;
    assert!(
        reply
            .body
            .starts_with(b"[\n    {\n        \"LockIndex\": 0,")
    );
    assert_eq!(reply.headers["x-consul-index"], "11");
    assert_eq!(reply.headers["x-consul-knownleader"], "true");
}

#[tokio::test]
async fn sessions_can_be_created_and_destroyed() {
    let api = api("");
    ask(
        &api,
        "PUT /v1/catalog/register",
        r#"{"Node":"node1","Address":"127.0.0.1"}"#,
    )
    .await;
    let (status, text) = ask(&api, "PUT /v1/session/create", r#"{"Checks":[]}"#).await;
    assert_eq!(status, 200, "{text}");
    let created: tribune_api::session::SessionCreated = serde_json::from_str(&text).unwrap();
    let renewed = ask(&api, &format!("PUT /v1/session/renew/{}", created.id), "").await;
    assert!(renewed.1.contains(&created.id), "{renewed:?}");
    let missing = "apply failed: Missing check 'nosuch' registration";
    script(
        &api,
        &[
            (
                "PUT /v1/session/create",
                r#"{"Checks":["nosuch"]}"#,
                S::INTERNAL_SERVER_ERROR,
                missing,
            ),
            ("PUT /v1/session/destroy/notauuid", "", S::OK, "true"),
            ("GET /v1/session/info/notauuid", "", S::OK, "[]"),
            (
                "PUT /v1/session/renew/x",
                "",
                S::NOT_FOUND,
                "Session id 'x' not found",
            ),
            (
                "PUT /v1/session/renew/",
                "",
                S::BAD_REQUEST,
                m::MISSING_SESSION,
            ),
        ],
    )
    .await;
}

#[tokio::test]
async fn transactions_answer_200_or_409() {
    let api = api("");
    script(
        &api,
        &[
            (
                "PUT /v1/txn",
                r#"[{"KV":{"Verb":"set","Key":"a","Value":"MQ=="}}]"#,
                S::OK,
                "*",
            ),
            (
                "PUT /v1/txn",
                r#"[{"KV":{"Verb":"get","Key":"none"}}]"#,
                S::CONFLICT,
                "*",
            ),
            ("PUT /v1/txn", "null", S::OK, "*"),
            (
                "PUT /v1/txn",
                "",
                S::BAD_REQUEST,
                "Failed to parse body: EOF",
            ),
        ],
    )
    .await;
    let (_, text) = ask(
        &api,
        "PUT /v1/txn",
        r#"[{"KV":{"Verb":"explode","Key":"a"}}]"#,
    )
    .await;
    assert!(
        text.contains("\"KnownLeader\":false") && text.contains("\"Index\":0"),
        "{text}"
    );
}

#[tokio::test]
async fn events_are_listed_after_they_are_fired() {
    let api = api("");
    let long = "x".repeat(301);
    script(
        &api,
        &[
            ("GET /v1/event/list", "", S::OK, "[]"),
            ("PUT /v1/event/fire/deploy", "payload", S::OK, "*"),
            ("PUT /v1/event/fire/deploy?service=none", "", S::OK, "*"),
            (
                "PUT /v1/event/fire/deploy",
                &long,
                S::PAYLOAD_TOO_LARGE,
                "*",
            ),
            (
                "PUT /v1/event/fire/",
                "",
                S::BAD_REQUEST,
                m::MISSING_EVENT_NAME,
            ),
        ],
    )
    .await;
    let reply = send(&api, Method::GET, "/v1/event/list?name=deploy", b"").await;
    let events: Vec<tribune_api::event::UserEvent> = serde_json::from_slice(&reply.body).unwrap();
    assert_eq!((events.len(), events[0].ltime), (1, 2));
    assert_ne!(reply.headers["x-consul-index"], "1");
}

#[tokio::test]
async fn a_registered_service_is_in_the_catalog_and_in_the_ui() {
    let api = api("");
    let body = r#"{"Node":"ext","Address":"127.0.0.7","Service":{"Service":"db","Tags":["<b>"],
        "Port":1},"Check":{"Name":"c","Status":"passing","ServiceID":"db"}}"#;
    let unknown = "Unknown service ID 'nosuch' for check ID 'c'";
    let dangling = r#"{"Node":"x","Address":"a","Check":{"Name":"c","ServiceID":"nosuch"}}"#;
    script(
        &api,
        &[
            ("PUT /v1/catalog/register", body, S::OK, "true"),
            (
                "PUT /v1/catalog/register",
                dangling,
                S::INTERNAL_SERVER_ERROR,
                unknown,
            ),
            (
                "GET /v1/catalog/services",
                "",
                S::OK,
                r#"{"db":["\u003cb\u003e"]}"#,
            ),
            ("GET /v1/catalog/service/none", "", S::OK, "[]"),
            ("GET /v1/catalog/node/none", "", S::OK, "null"),
            (
                "GET /v1/health/service/db?passing=abc",
                "",
                S::BAD_REQUEST,
                m::INVALID_PASSING,
            ),
        ],
    )
    .await;
    let (_, text) = ask(&api, "GET /v1/health/service/db?passing", "").await;
    let found: Vec<tribune_api::health::CheckServiceNode> = serde_json::from_str(&text).unwrap();
    assert_eq!((found.len(), found[0].checks.len()), (1, 1));
    let (status, page) = ask(&api, "GET /ui/", "").await;
    assert_eq!(status, 200);
    assert!(
        page.contains("<td>db</td>") && page.contains("&lt;b&gt;"),
        "{page}"
    );
}

#[tokio::test]
async fn the_agent_counts_its_own_registrations() {
    let agent = Agent::start().await;
    let service = r#"{"Name":"s","Port":1,"Checks":[{"TTL":"1m"},{"TCP":"a:1","Interval":"1m"}]}"#;
    assert_eq!(
        ask(&agent.api, "PUT /v1/agent/service/register", service)
            .await
            .0,
        200
    );
    let (_, text) = ask(&agent.api, "GET /v1/agent/self", "").await;
    let found: tribune_api::agent::Self_ = serde_json::from_str(&text).unwrap();
    let agent_stat = |name: &str| found.stats["agent"][name].clone();
    let counts = ["services", "checks", "check_ttls", "check_monitors"].map(agent_stat);
    assert_eq!(counts, ["1", "3", "2", "0"]);
    agent.stop().await;
}

#[tokio::test]
async fn cached_queries_have_the_cache_headers() {
    let api = api("");
    for expected in ["MISS", "HIT"] {
        let reply = send(&api, Method::GET, "/v1/health/service/a?cached", b"").await;
        assert_eq!(reply.headers["x-cache"], expected);
        assert_eq!(reply.headers["x-consul-query-backend"], "streaming");
        assert_eq!(reply.headers["x-consul-knownleader"], "false");
    }
}

#[tokio::test]
async fn invalid_keys_are_refused_or_accepted_with_a_warning() {
    const WARNING: &str = "x-consul-kv-warning";
    for (setting, status) in [("false", 500), ("true", 200)] {
        let api = api(&format!("disable_kv_key_validation = {setting}"));
        for key in ["%20lead", "trail%20", "a/..%2Fb"] {
            let reply = send(&api, Method::PUT, &format!("/v1/kv/{key}"), b"").await;
            assert_eq!(reply.status, status, "{key}");
            let text = "KV key validation bypassed: invalid key name";
            let warning = reply
                .headers
                .get(WARNING)
                .map(|value| value.to_str().unwrap());
            assert_eq!(
                warning.is_some_and(|warning| warning.starts_with(text)),
                status == 200
            );
        }
        let reply = send(&api, Method::PUT, "/v1/kv/in%20ner", b"").await;
        assert_eq!(
            (reply.status.as_u16(), reply.headers.get(WARNING)),
            (200, None)
        );
    }
}
