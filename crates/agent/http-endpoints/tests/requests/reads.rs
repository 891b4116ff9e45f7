//! Reads of the catalog, health, coordinates and for the UI: empty and null values, the order of
//! rows, refused filters, and the cache headers. Sources: transcripts catalog/basic, health/more,
//! internal/ui.

use std::sync::Arc;

use bytes::Bytes;
use hyper::{Method, StatusCode as S};
use serde_json::Value;
use tribune_api::messages as m;
use tribune_api::why::{Reason, Why};
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_endpoints::ROUTES;
use tribune_http_server::Reply;
use tribune_http_server::memory::{MemoryBudget, SPEED_TIME_MIN, Transfer};
use tribune_http_server::reply::ANSWERS_BYTES_MAX;

use super::memory::{Agent, DEFAULT_CONFIG, api, api_of, ask, parts, script, send};
use super::scripted::ScriptedCluster;

/// Three nodes with an instance of `web` each. n3 is nearer to n1 than n2 is.
async fn world() -> Arc<Api> {
    let api = api("");
    for (node, meta, port, status) in [
        ("n1", r#"{"rack":"a"}"#, 80, "passing"),
        ("n2", "null", 81, "critical"),
        ("n3", r#"{"rack":"a","zone":"1"}"#, 82, "warning"),
    ] {
        let body = format!(
            r#"{{"Node":"{node}","Address":"10.0.0.{port}","NodeMeta":{meta},"Service":
            {{"ID":"w","Service":"web","Tags":["v{port}"],"Port":{port}}},"Check":
            {{"CheckID":"c","Name":"c","ServiceID":"w","Status":"{status}"}}}}"#
        );
        assert_eq!(ask(&api, "PUT /v1/catalog/register", &body).await.0, 200);
    }
    for (node, at) in [("n1", 0.0), ("n2", 0.5), ("n3", 0.1)] {
        let body = format!(
            r#"{{"Node":"{node}","Coord":{{"Vec":[{at},0,0,0,0,0,0,0],"Error":1.5,
            "Adjustment":0,"Height":0.00001}}}}"#
        );
        assert_eq!(ask(&api, "PUT /v1/coordinate/update", &body).await.0, 200);
    }
    api
}

async fn json(api: &Arc<Api>, target: &str) -> Value {
    let (status, text) = ask(api, &format!("GET {target}"), "").await;
    assert_eq!(status, 200, "{target}: {text}");
    serde_json::from_str(&text).unwrap()
}

/// The values of a pointer in each row of an answer, joined by blanks.
async fn column(api: &Arc<Api>, target: &str, pointer: &str) -> String {
    let rows = json(api, target).await;
    let rows = rows
        .as_array()
        .unwrap_or_else(|| panic!("{target}: {rows}"))
        .iter();
    let cell = |row: &Value| match row.pointer(pointer) {
        Some(Value::String(text)) => text.clone(),
        other => other.map_or("-".to_owned(), Value::to_string),
    };
    rows.map(cell).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn an_unknown_peer_has_the_empty_answer_of_each_endpoint() {
    let api = api("");
    for _ in 0..2 {
        for (path, expected) in [
            ("catalog/nodes", "[]"),
            ("catalog/services", "{}"),
            ("catalog/node/n1", "null"),
            (
                "catalog/node-services/n1",
                r#"{"Node":null,"Services":null}"#,
            ),
            ("health/state/any", "[]"),
        ] {
            let found = ask(&api, &format!("GET /v1/{path}?peer=east"), "").await;
            assert_eq!(found, (200, expected.to_owned()), "{path}");
        }
    }
}

#[tokio::test]
async fn unknown_names_return_an_empty_list_null_or_404() {
    let api = api("");
    let overview = r#"{"Nodes":null,"Services":null,"Checks":null}"#;
    script(
        &api,
        &[
            ("GET /v1/catalog/nodes", "", S::OK, "[]"),
            ("GET /v1/catalog/services", "", S::OK, "{}"),
            ("GET /v1/catalog/service/none", "", S::OK, "[]"),
            ("GET /v1/catalog/connect/none", "", S::OK, "[]"),
            ("GET /v1/catalog/node/none", "", S::OK, "null"),
            (
                "GET /v1/catalog/node-services/none",
                "",
                S::OK,
                r#"{"Node":null,"Services":null}"#,
            ),
            ("GET /v1/catalog/gateway-services/none", "", S::OK, "[]"),
            (
                "GET /v1/catalog/gateway-services/none?index=1&wait=1ms",
                "",
                S::OK,
                "[]",
            ),
            ("GET /v1/health/service/none", "", S::OK, "[]"),
            ("GET /v1/health/connect/none", "", S::OK, "[]"),
            ("GET /v1/health/ingress/none", "", S::OK, "[]"),
            ("GET /v1/health/checks/none", "", S::OK, "[]"),
            ("GET /v1/health/node/none", "", S::OK, "[]"),
            ("GET /v1/health/state/purple", "", S::OK, "[]"),
            ("GET /v1/coordinate/nodes", "", S::OK, "[]"),
            ("GET /v1/coordinate/node/none", "", S::NOT_FOUND, ""),
            ("GET /v1/internal/ui/nodes", "", S::OK, "[]"),
            ("GET /v1/internal/ui/node/none", "", S::NOT_FOUND, ""),
            ("GET /v1/internal/ui/services", "", S::OK, "[]"),
            ("GET /v1/internal/ui/catalog-overview", "", S::OK, overview),
            (
                "GET /v1/internal/ui/exported-services?peer=none",
                "",
                S::OK,
                "[]",
            ),
            (
                "GET /v1/internal/ui/gateway-services-nodes/none",
                "",
                S::OK,
                "[]",
            ),
            (
                "GET /v1/internal/ui/gateway-intentions/none",
                "",
                S::OK,
                "[]",
            ),
        ],
    )
    .await;
}

#[tokio::test]
async fn the_services_of_no_gateway_have_the_headers_of_a_read() {
    let api = api("");
    let reply = send(&api, Method::GET, "/v1/catalog/gateway-services/in", b"").await;
    for (name, expected) in [
        ("x-consul-index", "1"),
        ("x-consul-knownleader", "true"),
        ("x-consul-effective-consistency", "leader"),
        ("x-consul-query-backend", "blocking-query"),
    ] {
        assert_eq!(reply.headers[name], expected, "{name}");
    }
}

#[tokio::test]
async fn a_missing_name_returns_400_with_its_text() {
    let api = api("");
    for (route, text) in [
        ("catalog/service/", m::MISSING_SERVICE_NAME),
        ("catalog/connect/", m::MISSING_SERVICE_NAME),
        ("catalog/node/", m::MISSING_NODE_NAME),
        ("catalog/gateway-services/", "Missing gateway name"),
        ("catalog/gateway-services/a?wait=bogus", m::INVALID_WAIT),
        ("health/service/", m::MISSING_SERVICE_NAME),
        ("health/connect/", m::MISSING_SERVICE_NAME),
        ("health/ingress/", m::MISSING_SERVICE_NAME),
        ("health/checks/", m::MISSING_SERVICE_NAME),
        ("health/node/", m::MISSING_NODE_NAME),
        ("health/state/", "Missing check state"),
        ("internal/ui/node/", m::MISSING_NODE_NAME),
        ("internal/ui/service-topology/", m::MISSING_SERVICE_NAME),
        ("internal/ui/service-topology/web", "Missing service kind"),
        (
            "internal/ui/service-topology/web?kind=bogus",
            "Unsupported service kind \"bogus\"",
        ),
    ] {
        let found = ask(&api, &format!("GET /v1/{route}"), "").await;
        assert_eq!(found, (400, text.to_owned()), "{route}");
    }
}

#[tokio::test]
async fn absent_metadata_is_null_for_nodes_and_empty_in_flat_rows() {
    let api = world().await;
    let by_node = "/v1/catalog/nodes?filter=Node==n2";
    assert_eq!(column(&api, by_node, "/Meta").await, "null");
    let flat = "/v1/catalog/service/web?filter=Node==n2";
    assert_eq!(column(&api, flat, "/NodeMeta").await, "null");
    assert_eq!(column(&api, flat, "/ServiceMeta").await, "{}");
    let health = "/v1/health/service/web?filter=Node.Node==n2";
    assert_eq!(column(&api, health, "/Service/Meta").await, "null");
    assert_eq!(column(&api, health, "/Node/TaggedAddresses").await, "null");
    // In the catalog, an upstream has its datacenter, and an exposed path lacks `ParsedFromCheck`.
    let proxy = r#"{"Node":"n1","Address":"a","Service":{"Kind":"connect-proxy","Service":"p",
        "Port":7,"Proxy":{"DestinationServiceName":"web","Upstreams":[{"DestinationName":"db",
        "LocalBindPort":1}],
        "Expose":{"Paths":[{"Path":"/h","ListenerPort":1}]}}}}"#;
    assert_eq!(ask(&api, "PUT /v1/catalog/register", proxy).await.0, 200);
    let found = json(&api, "/v1/health/connect/web").await;
    let at = |pointer: &str| found.pointer(pointer).cloned();
    assert_eq!(
        at("/0/Service/Proxy/Upstreams/0/Datacenter"),
        Some("".into())
    );
    assert_eq!(at("/0/Service/Proxy/Expose/Paths/0/ParsedFromCheck"), None);
    assert_eq!(
        at("/0/Service/TaggedAddresses/consul-virtual/Address"),
        Some("240.0.0.1".into())
    );
    assert_eq!(
        at("/0/Service/TaggedAddresses/consul-virtual/Port"),
        Some(7.into())
    );
}

#[tokio::test]
async fn rows_are_sorted_by_name_or_by_distance() {
    let api = world().await;
    for (target, pointer, plain, near) in [
        ("/v1/catalog/nodes", "/Node", "n1 n2 n3", "n1 n3 n2"),
        ("/v1/catalog/service/web", "/Node", "n1 n2 n3", "n1 n3 n2"),
        (
            "/v1/health/service/web",
            "/Node/Node",
            "n1 n2 n3",
            "n1 n3 n2",
        ),
        ("/v1/health/checks/web", "/Node", "n1 n2 n3", "n1 n3 n2"),
        ("/v1/health/state/any", "/Node", "n1 n2 n3", "n1 n3 n2"),
        ("/v1/coordinate/nodes", "/Node", "n1 n2 n3", "n1 n2 n3"),
        ("/v1/internal/ui/nodes", "/Node", "n1 n2 n3", "n1 n2 n3"),
    ] {
        assert_eq!(column(&api, target, pointer).await, plain, "{target}");
        assert_eq!(
            column(&api, &format!("{target}?near=n1"), pointer).await,
            near,
            "{target}"
        );
        // Without a coordinate of the node, the order does not change.
        assert_eq!(
            column(&api, &format!("{target}?near=none"), pointer).await,
            plain,
            "{target}"
        );
    }
    let farthest = column(&api, "/v1/catalog/nodes?near=n2", "/Node").await;
    assert_eq!(farthest, "n2 n3 n1");
}

#[tokio::test]
async fn reads_can_be_filtered_by_tag_metadata_health_and_expression() {
    let api = world().await;
    for (target, expected) in [
        ("/v1/health/service/web?passing", "n1"),
        ("/v1/health/service/web?tag=V81", "n2"),
        ("/v1/health/service/web?tag=v81&tag=v80", ""),
        ("/v1/health/service/web?node-meta=rack:a", "n1 n3"),
        (
            "/v1/health/service/web?node-meta=rack:a&node-meta=zone:1",
            "n3",
        ),
        (
            "/v1/health/service/web?filter=Checks.Status!=critical",
            "n1 n3",
        ),
        (
            "/v1/health/service/web?filter=not+Service.Port==80&near=n1",
            "n3 n2",
        ),
        ("/v1/health/service/web?peer=east", ""),
    ] {
        assert_eq!(
            column(&api, target, "/Node/Node").await,
            expected,
            "{target}"
        );
    }
    for (target, expected) in [
        ("/v1/health/checks/web?filter=Status==warning", "n3"),
        ("/v1/health/checks/web?node-meta=rack:a", "n1 n3"),
        ("/v1/health/node/n2?filter=Name==c", "n2"),
        ("/v1/health/state/CRITICAL", "n2"),
        (
            "/v1/health/state/any?filter=ServiceName==web+and+Node!=n1",
            "n2 n3",
        ),
        ("/v1/catalog/nodes?filter=Meta.rack==a", "n1 n3"),
        ("/v1/internal/ui/nodes?filter=Node==n3", "n3"),
    ] {
        assert_eq!(column(&api, target, "/Node").await, expected, "{target}");
    }
    assert_eq!(
        json(&api, "/v1/catalog/services?filter=ServicePort==82").await["web"][0],
        "v82"
    );
    let node = json(&api, "/v1/catalog/node/n1?filter=Port==1").await;
    assert_eq!(
        (&node["Node"]["Node"], &node["Services"]),
        (&"n1".into(), &serde_json::json!({}))
    );
    let node = json(&api, "/v1/catalog/node-services/n1?filter=Port==1").await;
    assert_eq!(node["Services"], serde_json::json!([]));
}

#[tokio::test]
async fn a_refused_filter_returns_the_reason_and_the_headers_of_a_read() {
    let api = world().await;
    let why = |text: &str| format!("Failed to create boolean expression evaluator: {text}");
    let selector = |name: &str| why(&format!("Selector \"{name}\" is not valid"));
    let no_match = "1:6 (5): no match found, expected: \"!=\", \".\", \"==\", \"[\", \
        [ \\t\\r\\n] or [a-zA-Z0-9_]";
    let number = "Failed to coerce value \"eighty\" for selector \"Service.Port\": \
        strconv.ParseInt: parsing \"eighty\": invalid syntax";
    let empty = "Invalid match operator \"Is Empty\" for selector \"Service.ID\"";
    for (target, text) in [
        ("catalog/nodes?filter=bogus", why(no_match)),
        ("catalog/nodes?filter=Nope==1", selector("Nope")),
        ("catalog/services?filter=Service==web", selector("Service")),
        (
            "catalog/service/web?filter=Service.Port==80",
            selector("Service"),
        ),
        (
            "catalog/connect/web?filter=Service.Port==80",
            selector("Service"),
        ),
        (
            "catalog/node/n1?filter=ServicePort==80",
            selector("ServicePort"),
        ),
        (
            "catalog/node-services/n1?filter=ServicePort==80",
            selector("ServicePort"),
        ),
        (
            "health/service/web?filter=ServicePort==80",
            selector("ServicePort"),
        ),
        (
            "health/service/web?filter=Service.Port==eighty",
            why(number),
        ),
        ("health/service/web?filter=Service.ID+is+empty", why(empty)),
        ("health/connect/web?filter=Nope==1", selector("Nope")),
        ("health/checks/web?filter=Service==web", selector("Service")),
        ("health/node/n1?filter=Service==web", selector("Service")),
        ("health/state/any?filter=Service==web", selector("Service")),
        ("internal/ui/nodes?filter=Nope==1", selector("Nope")),
        (
            "internal/ui/services?filter=ServiceName==db",
            selector("ServiceName"),
        ),
    ] {
        let reply = send(&api, Method::GET, &format!("/v1/{target}"), b"").await;
        let found = String::from_utf8_lossy(&reply.body).into_owned();
        assert_eq!(
            (reply.status.as_u16(), found.trim_end()),
            (500, text.as_str()),
            "{target}"
        );
        // A Consul agent answers these from its streaming cache, without these headers.
        let of_view = ["internal", "health/service", "health/connect"];
        if !of_view.iter().any(|prefix| target.starts_with(prefix)) {
            assert_eq!(reply.headers["x-consul-index"], "1", "{target}");
        }
    }
}

#[tokio::test]
async fn reads_have_the_headers_of_a_cache() {
    let api = world().await;
    let cache = |reply: &Reply| {
        let text = |name: &str| {
            reply
                .headers
                .get(name)
                .map(|value| value.to_str().unwrap().to_owned())
        };
        (text("x-cache"), text("age"))
    };
    let miss = Some("MISS".to_owned());
    let hit = Some("HIT".to_owned());
    for target in [
        "catalog/services",
        "catalog/service/web",
        "health/service/web",
    ] {
        let target = format!("/v1/{target}?cached");
        let first = send(&api, Method::GET, &target, b"").await;
        assert_eq!(cache(&first), (miss.clone(), None), "{target}");
        let again = send(&api, Method::GET, &target, b"").await;
        assert_eq!(
            cache(&again),
            (hit.clone(), Some("0".to_owned())),
            "{target}"
        );
        assert_eq!(first.body, again.body);
    }
    // The cache does not hold these, or the request has no `cached`.
    for target in [
        "catalog/nodes?cached",
        "health/checks/web?cached",
        "catalog/services",
    ] {
        let reply = send(&api, Method::GET, &format!("/v1/{target}"), b"").await;
        assert_eq!(cache(&reply), (None, None), "{target}");
    }
    let both = ask(&api, "GET /v1/health/service/web?cached&consistent", "").await;
    let text = "Cannot specify ?cached with ?consistent, conflicting semantics.";
    assert_eq!(both, (400, text.to_owned()));
}

#[tokio::test]
async fn reads_have_the_header_of_their_consistency() {
    let api = world().await;
    for (options, mode) in [
        ("", "leader"),
        ("?stale", "stale"),
        ("?consistent", "consistent"),
    ] {
        for route in ["catalog/nodes", "catalog/service/web", "health/state/any"] {
            let target = format!("/v1/{route}{options}");
            let reply = send(&api, Method::GET, &target, b"").await;
            assert_eq!(
                reply.headers["x-consul-effective-consistency"], mode,
                "{target}"
            );
        }
        let target = format!("/v1/coordinate/nodes{options}");
        let reply = send(&api, Method::GET, &target, b"").await;
        assert!(
            !reply.headers.contains_key("x-consul-effective-consistency"),
            "{target}"
        );
    }
}

/// Source: transcripts/agent/alias.txt, exchange 10; a watcher of the service is not woken.
#[tokio::test]
async fn the_checks_of_a_service_have_the_index_of_all_checks() {
    let api = world().await;
    let other = r#"{"Node":"n1","Address":"10.0.0.80","SkipNodeUpdate":true,"Check":{"Name":"x"}}"#;
    let index = |reply: Reply| reply.headers["x-consul-index"].to_str().unwrap().to_owned();
    let before = index(send(&api, Method::GET, "/v1/health/checks/web", b"").await);
    assert_eq!(ask(&api, "PUT /v1/catalog/register", other).await.0, 200);
    let all = index(send(&api, Method::GET, "/v1/health/state/any", b"").await);
    assert_ne!(before, all);
    assert_eq!(
        index(send(&api, Method::GET, "/v1/health/checks/web", b"").await),
        all
    );
}

#[tokio::test]
async fn a_server_has_the_same_name_in_datacenters_and_nodes() {
    let api = world().await;
    let found = json(&api, "/v1/coordinate/datacenters").await;
    assert_eq!(found[0]["Coordinates"][0]["Node"], "node1");
    assert_eq!(
        column(&api, "/v1/coordinate/node/n2", "/Coord/Vec/0").await,
        "0.5"
    );
}

/// Source: transcripts/status/paths.txt, exchange 72.
#[tokio::test]
async fn an_update_without_a_coordinate_closes_the_connection() {
    let api = world().await;
    let reply = send(
        &api,
        Method::PUT,
        "/v1/coordinate/update",
        br#"{"Node":"none"}"#,
    )
    .await;
    assert!(reply.hangs_up);
    assert!(!Reply::from(HttpError::new(S::NOT_FOUND, "")).hangs_up);
}

#[tokio::test]
async fn a_filter_with_too_many_steps_is_refused_with_the_reason() {
    let api = api("");
    let meta = "x".repeat(512);
    for number in 0..40 {
        let body = format!(
            r#"{{"Node":"n{number}","Address":"a","NodeMeta":{{"a":"{meta}"}},
            "Service":{{"Service":"s"}}}}"#
        );
        assert_eq!(ask(&api, "PUT /v1/catalog/register", &body).await.0, 200);
    }
    for (path, field) in [
        ("catalog/service/s", "NodeMeta.a"),
        ("catalog/nodes", "Meta.a"),
        ("catalog/services", "NodeMeta.a"),
        ("health/service/s", "Node.Meta.a"),
        ("internal/ui/services", "Node.Meta.a"),
    ] {
        let filter = format!("{field}%20matches%20`^a{{1000}}`");
        let (status, text) = ask(&api, &format!("GET /v1/{path}?filter={filter}"), "").await;
        assert_eq!(status, 400, "{path}: {text}");
        assert!(
            text.starts_with("read takes more than 16777216 steps"),
            "{path}: {text}"
        );
    }
}

#[tokio::test]
async fn the_number_of_tags_in_a_read_is_limited() {
    let api = world().await;
    for path in [
        "catalog/service/web",
        "health/service/web",
        "agent/why/service/web",
    ] {
        for (count, status) in [(64, 200), (65, 400)] {
            let target = format!("GET /v1/{path}?{}", vec!["tag=v80"; count].join("&"));
            assert_eq!(ask(&api, &target, "").await.0, status, "{path}: {count}");
        }
    }
}

#[tokio::test]
async fn memory_for_a_list_is_reserved_while_it_is_encoded() {
    let mut changed_api = Api::clone(&api(""));
    changed_api.budgets.answers = MemoryBudget::new(4 << 20);
    let api = Arc::new(changed_api);
    // Each instance repeats the checks of its node: 10 times 600 kB.
    let output = "x".repeat(600_000);
    for number in 0..10 {
        let body = format!(
            r#"{{"Node":"n","Address":"a","Service":{{"ID":"{number}","Service":"s"}},
            "Check":{{"CheckID":"c","Name":"c","Output":"{output}"}}}}"#
        );
        assert_eq!(ask(&api, "PUT /v1/catalog/register", &body).await.0, 200);
    }
    for _ in 0..2 {
        let (status, text) = ask(&api, "GET /v1/health/service/s", "").await;
        assert_eq!(status, 429, "{} bytes", text.len());
    }
    assert_eq!(ask(&api, "GET /v1/health/node/n", "").await.0, 200);
}

#[tokio::test]
async fn an_agent_reserves_memory_for_checks_that_it_repeats_for_each_instance() {
    let agent = Agent::start().await;
    let mut changed_api = Api::clone(&agent.api);
    changed_api.budgets.answers = MemoryBudget::new(4 << 20);
    let api = Arc::new(changed_api);
    let check = format!(
        r#"{{"Name":"large","Notes":"{}","TTL":"10s"}}"#,
        "x".repeat(3_000)
    );
    assert_eq!(
        ask(&api, "PUT /v1/agent/check/register", &check).await.0,
        200
    );
    for number in 0..600 {
        let body = format!(r#"{{"ID":"{number}","Name":"s"}}"#);
        assert_eq!(
            ask(&api, "PUT /v1/agent/service/register", &body).await.0,
            200
        );
    }
    for target in ["agent/health/service/name/s", "agent/why/service/s"] {
        let (status, text) = ask(&api, &format!("GET /v1/{target}"), "").await;
        assert_eq!(status, 429, "{target}: {} bytes", text.len());
    }
    assert_eq!(
        ask(&api, "GET /v1/agent/health/service/id/1", "").await.0,
        503
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn why_lists_an_unsynced_instance_if_it_matches_the_filters() {
    let agent = Agent::start().await;
    let node = &agent.api.config.node.name;
    let service = r#"{"ID":"web1","Name":"web"}"#;
    let registered = ask(&agent.api, "PUT /v1/agent/service/register", service).await;
    assert_eq!(registered.0, 200);
    let row = r#"{"Node":"node1","ServiceID":"web1"}"#;
    let removed = ask(&agent.api, "PUT /v1/catalog/deregister", row).await;
    assert_eq!(removed.0, 200);

    for (params, expected) in [
        (String::new(), 1),
        ("service-id=web1".to_owned(), 1),
        (format!("node={node}&service-id=web1"), 1),
        ("service-id=web2".to_owned(), 0),
        ("node=another-node".to_owned(), 0),
        ("node=&service-id=".to_owned(), 1),
        ("limit=1&offset=0".to_owned(), 1),
        ("limit=1&offset=1".to_owned(), 0),
    ] {
        let request = format!("GET /v1/agent/why/service/web?{params}");
        let (status, text) = ask(&agent.api, &request, "").await;
        assert_eq!(status, 200, "{params}");
        let why: Why = serde_json::from_str(&text).unwrap();
        assert!(why.known, "{params}");
        assert_eq!(why.instances.len(), expected, "{params}");
        for instance in why.instances {
            assert_eq!(instance.dns.reasons.first(), Some(&Reason::NotInCatalog));
        }
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_pages_of_why_count_unsynced_instances_like_any_other() {
    let agent = Agent::start().await;
    for id in ["web1", "web2", "web3"] {
        let service = format!(r#"{{"ID":"{id}","Name":"web"}}"#);
        let registered = ask(&agent.api, "PUT /v1/agent/service/register", &service).await;
        assert_eq!(registered.0, 200);
    }
    let row = r#"{"Node":"node1","ServiceID":"web2"}"#;
    let removed = ask(&agent.api, "PUT /v1/catalog/deregister", row).await;
    assert_eq!(removed.0, 200);

    let mut pages = Vec::new();
    for offset in [0, 2] {
        let request = format!("GET /v1/agent/why/service/web?limit=2&offset={offset}");
        let (_, text) = ask(&agent.api, &request, "").await;
        let why: Why = serde_json::from_str(&text).unwrap();
        assert_eq!(why.total, Some(3));
        let ids: Vec<_> = why.instances.into_iter().map(|row| row.id).collect();
        pages.push(ids);
    }
    assert_eq!(pages, [vec!["web1", "web2"], vec!["web3"]]);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_client_is_not_slow_while_its_answer_is_made() {
    let api = api("");
    let client = |last| Arc::new(Transfer::new([10, 0, 0, last].into()));
    let mut being_made = api.budgets.answer_reservation(&client(1));
    assert!(being_made.grow_to(ANSWERS_BYTES_MAX));
    tokio::time::advance(SPEED_TIME_MIN * 2).await;
    assert!(
        !api.budgets.answer_reservation(&client(2)).grow_to(1),
        "no client loses its memory"
    );
}

#[tokio::test]
async fn a_long_answer_counts_until_its_client_has_read_it() {
    let api = api("");
    let value = "x".repeat(100_000);
    assert_eq!(ask(&api, "PUT /v1/kv/a", &value).await.0, 200);
    let output = format!(
        r#"{{"Node":"n","Address":"a","Check":{{"CheckID":"c","Name":"c","Output":"{value}"}}}}"#
    );
    assert_eq!(ask(&api, "PUT /v1/catalog/register", &output).await.0, 200);
    for target in [
        "/v1/kv/?recurse",
        "/v1/health/node/n",
        "/v1/internal/ui/nodes",
    ] {
        let client = |last| Arc::new(Transfer::new([10, 0, 0, last].into()));
        let mut reply = send(&api, Method::GET, target, b"").await;
        assert!(reply.reserve(&api.budgets.answers, &client(1)).await);
        let mut all = api.budgets.answers.reservation(&client(2));
        assert!(!all.grow_to(ANSWERS_BYTES_MAX), "{target}");
        drop(reply);
        assert!(all.grow_to(ANSWERS_BYTES_MAX), "{target}");
    }
}

#[test]
fn long_requests_are_recognised_by_route_and_parameters() {
    let call = |query: &str| Call::in_process(Method::GET, query, Bytes::new());
    for (pattern, query, expected) in [
        ("/v1/health/service/", "", false),
        ("/v1/health/service/", "tag=a", false),
        ("/v1/health/service/", "tag=a&tag=b", true),
        ("/v1/health/service/", "filter=a", true),
        ("/v1/agent/services", "", true),
        ("/v1/agent/checks", "", true),
        ("/v1/agent/health/service/name/", "", true),
        ("/v1/internal/ui/service-topology/", "", true),
        ("/v1/agent/members", "filter=a", true),
        ("/v1/event/fire/", "", false),
        ("/v1/event/fire/", "node=a", true),
        ("/v1/kv/", "", false),
        ("/v1/kv/", "recurse", true),
        ("/v1/kv/", "keys", true),
        ("/v1/health/state/", "", true),
        ("/ui/", "", true),
        ("/v1/session/renew/", "", false),
        ("/v1/status/leader", "", false),
    ] {
        let route = ROUTES
            .iter()
            .find(|route| route.pattern == pattern)
            .unwrap();
        assert_eq!(
            route.takes_long(&call(query)),
            expected,
            "{pattern}?{query}"
        );
    }
}

#[tokio::test]
async fn transactions_that_read_trees_run_on_the_threads_for_long_work() {
    let threads = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .build()
        .unwrap();
    let mut parts = parts();
    parts.long_work.0 = threads.handle().clone();
    let agent = Agent::start_with(parts).await;
    let large = "v".repeat(100_000);
    assert_eq!(ask(&agent.api, "PUT /v1/kv/large", &large).await.0, 200);
    assert_eq!(ask(&agent.api, "PUT /v1/kv/small", "v").await.0, 200);
    // Requests that need these threads now fail.
    threads.shutdown_background();
    for (verb, key, expected) in [
        ("get", "small", 200),
        ("get", "large", 500),
        ("get-tree", "small", 500),
    ] {
        for write in ["", r#"{"KV":{"Verb":"set","Key":"a","Value":"eA=="}},"#] {
            let body = format!(r#"[{write}{{"KV":{{"Verb":"{verb}","Key":"{key}"}}}}]"#);
            let (status, text) = ask(&agent.api, "PUT /v1/txn", &body).await;
            assert_eq!(status, expected, "{body}: {text}");
        }
    }
}

#[tokio::test]
async fn a_join_resolves_names_on_the_threads_for_long_work() {
    let threads = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .build()
        .unwrap();
    let mut parts = parts();
    parts.long_work.0 = threads.handle().clone();
    let agent = Agent::start_with(parts).await;
    threads.shutdown_background();
    let (status, text) = ask(&agent.api, "PUT /v1/agent/join/localhost:1", "").await;
    assert!(status == 500 && text.contains("cancelled"), "{text}");
}

#[tokio::test]
async fn the_last_contact_in_a_body_is_in_nanoseconds() {
    let cluster = ScriptedCluster {
        last_contact_ms: 7,
        ..ScriptedCluster::default()
    };
    let api = api_of(DEFAULT_CONFIG.clone(), Arc::new(cluster));
    assert_eq!(ask(&api, "PUT /v1/kv/a", "1").await.0, 200);
    let read_key = r#"[{"KV":{"Verb":"get","Key":"a"}}]"#;

    for (request, body, expected_ns) in [
        ("PUT /v1/txn", read_key, 0),
        ("PUT /v1/txn?stale", read_key, 7_000_000),
        ("GET /v1/operator/usage", "", 0),
        ("GET /v1/operator/usage?stale", "", 7_000_000),
    ] {
        let (_, text) = ask(&api, request, body).await;
        let answer: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(answer["LastContact"], expected_ns, "{request}");
    }
}
