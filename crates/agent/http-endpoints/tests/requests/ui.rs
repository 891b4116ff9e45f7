//! The files of the web UI, and the routes that it added.

use hyper::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use hyper::{Method, StatusCode as S};
use serde_json::{Value, json};

use super::memory::{api, ask, script, send};

#[tokio::test]
async fn pages_and_files_have_a_strict_policy() {
    for base in ["/", "/ui/"] {
        let api = api(&format!("ui_config {{ content_path = {base:?} }}"));
        for (path, status, content_type) in [
            ("", 200, "text/html"),
            ("dc1/kv/src/app.js/edit", 200, "text/html"),
            ("oidc/callback", 200, "text/html"),
            ("src/app.js", 200, "text/javascript"),
            ("src/none.js", 404, "text/plain"),
        ] {
            let reply = send(&api, Method::GET, &format!("{base}{path}"), b"").await;
            let header = |name| reply.headers[name].to_str().unwrap();
            assert_eq!(reply.status, status, "{base}{path}");
            assert!(
                header(CONTENT_TYPE).starts_with(content_type),
                "{base}{path}"
            );
            assert!(header(CONTENT_SECURITY_POLICY).starts_with("default-src 'none'"));
            assert!(!header(CONTENT_SECURITY_POLICY).contains("unsafe"));
            assert_eq!(header(X_CONTENT_TYPE_OPTIONS), "nosniff");
        }
    }
}

#[tokio::test]
async fn a_folder_replaces_the_files_and_is_read_for_each_request() {
    let dir = tempfile::tempdir().unwrap();
    let api = api(&format!("ui_config {{ dir = {:?} }}", dir.path()));
    assert_eq!(ask(&api, "GET /ui/", "").await.0, 500);
    for text in ["one", "two"] {
        std::fs::write(dir.path().join("index.html"), format!("{text} %%base%%")).unwrap();
        assert_eq!(
            ask(&api, "GET /ui/dc1/kv", "").await.1,
            format!("{text} /ui/")
        );
    }
    assert_eq!(ask(&api, "GET /ui/src/app.js", "").await.0, 404);
}

#[tokio::test]
async fn lists_refuse_parameters_that_they_cannot_follow() {
    let refused = |request, text| (request, "", S::BAD_REQUEST, text);
    let exchanges = [
        refused(
            "GET /v1/list/nodes?limit=1001",
            "limit is \"1001\": use 0 to 1000",
        ),
        refused(
            "GET /v1/list/nodes?offset=-1",
            "offset is \"-1\": use 0 to 4294967295",
        ),
        refused(
            "GET /v1/list/keys?filter=a==b",
            "this list has no parameter \"filter\"",
        ),
        refused("GET /v1/list/services?status=flapping", "*"),
        refused(
            "PUT /v1/node/deregister/n",
            "the parameter service-id is missing",
        ),
    ];
    script(&api(""), &exchanges).await;
}

#[tokio::test]
async fn blocked_endpoints_stay_blocked_in_the_new_routes() {
    let blocked = r#"["/v1/kv/secret", "/v1/agent/maint", "/v1/node/runs/hidden"]"#;
    let api = api(&format!("http_config {{ block_endpoints = {blocked} }}"));
    let exchanges = [
        (
            "PUT /v1/catalog/register",
            r#"{"Node":"n","Address":"a"}"#,
            S::OK,
            "*",
        ),
        ("GET /v1/list/nodes", "", S::OK, "*"),
        ("GET /v1/list/keys", "", S::FORBIDDEN, "*"),
        ("GET /v1/feed?topic=kv:", "", S::FORBIDDEN, "*"),
        ("GET /v1/node/runs/?name=hidden", "", S::FORBIDDEN, "*"),
        (
            "PUT /v1/node/maintenance/n?enable=true",
            "",
            S::FORBIDDEN,
            "*",
        ),
    ];
    script(&api, &exchanges).await;
}

#[tokio::test(start_paused = true)]
async fn only_readers_who_allow_it_get_an_answer_of_the_last_second() {
    let api = api("");
    let total = async |query: &str| {
        let (_, text) = ask(&api, &format!("GET /v1/list/keys{query}"), "").await;
        serde_json::from_str::<Value>(&text).unwrap()["Total"]
            .as_u64()
            .unwrap()
    };
    assert_eq!(total("?cached").await, 0);
    ask(&api, "PUT /v1/kv/a", "").await;
    assert_eq!(total("").await, 1);
    // The time in the query may have made a step, which also ends the sharing.
    let shared = total("?cached").await;
    ask(&api, "PUT /v1/kv/b", "").await;
    assert!(shared == 0 || total("?cached").await == 1);
    tokio::time::advance(std::time::Duration::from_secs(1)).await;
    assert_eq!(total("?cached").await, 2);
}

#[tokio::test]
async fn a_node_without_an_agent_changes_in_the_catalog() {
    let api = api("");
    let body = r#"{"Node":"db/1","Address":"a","Service":{"Service":"db","Tags":["v7"]}}"#;
    ask(&api, "PUT /v1/catalog/register", body).await;
    for (request, expected) in [
        (
            "maintenance/db%2F1?enable=true&reason=disk",
            json!(["critical", "disk"]),
        ),
        (
            "maintenance/?name=db/1&enable=false",
            json!(["passing", null]),
        ),
        (
            "drain/db%2F1?service-id=db&enable=true",
            json!(["warning", tribune_http_api::relay::DRAIN_NOTES]),
        ),
        ("deregister/db%2F1?service-id=db", json!([null, null])),
    ] {
        assert_eq!(
            ask(&api, &format!("PUT /v1/node/{request}"), "").await.0,
            200,
            "{request}"
        );
        let (_, text) = ask(&api, "GET /v1/list/services?filter=v7+in+Service.Tags", "").await;
        let row = &serde_json::from_str::<Value>(&text).unwrap()["Rows"][0];
        assert_eq!(
            json!([row["Status"], row["Problem"]["Output"]]),
            expected,
            "{request}"
        );
    }
    assert_eq!(
        ask(&api, "PUT /v1/node/deregister/db%2F1?service-id=db", "")
            .await
            .0,
        404
    );
}
