//! Redirects, rewrites, headers, lists of addresses, and limits.

use std::pin::Pin;
use std::sync::Arc;

use super::*;
use crate::Challenges;

#[tokio::test]
async fn the_redirect_to_https_comes_after_challenges_and_before_routes() {
    struct OneToken;
    impl Challenges for OneToken {
        fn http_01<'a>(
            &'a self,
            token: &'a str,
        ) -> Pin<Box<dyn Future<Output = Option<String>> + Send + 'a>> {
            Box::pin(async move { (token == "known").then(|| "known.key".to_owned()) })
        }
    }
    let front = Front::start(json!({
        "listen_https": "127.0.0.1:8443",
        "acme": { "accept_terms": true, "directory": "https://127.0.0.1:1/" },
        "redirect_to_https": true, "trusted_proxies": ["127.0.0.1"],
        "routes": [{ "host": "a.test", "respond": { "body": "hello" } }],
    }));
    front.edge.set_challenges(Some(Arc::new(OneToken)));
    let reply = front.get("a.test:80/x?q", "").await;
    assert_eq!(
        (reply.status, reply.header("location")),
        (301, Some("https://a.test:8443/x?q"))
    );
    assert_eq!(front.send("POST", "a.test/", "", "").await.status, 308);
    let reply = front
        .get("a.test/.well-known/acme-challenge/known", "")
        .await;
    assert_eq!((reply.status, &*reply.body), (200, "known.key"));
    assert_eq!(
        front
            .get("a.test/.well-known/acme-challenge/other", "")
            .await
            .body,
        "hello"
    );
    for url in [
        "a.test/.well-known/acme-challenge/../../x",
        "b.test/.well-known/acme-challenge/x",
    ] {
        assert_eq!(front.get(url, "").await.status, 301, "{url}");
    }
    assert_eq!(
        front.get("a.test/", "x-forwarded-proto: https").await.body,
        "hello"
    );
}

#[tokio::test]
async fn a_route_rewrites_the_path_and_the_headers() {
    let (front, _web) = Front::with_route(json!({
        "path": "/api/", "strip_prefix": true, "add_prefix": "/v2", "host_header": "inner",
        "request_headers": { "set": { "X-Role": "guest" }, "remove": ["X-Debug"] },
        "response_headers": { "add": { "X-Frame-Options": "DENY" }, "remove": ["Server"] },
    }))
    .await;
    let reply = front
        .get(
            "a/x/../api/users?q=1",
            "x-role: admin\nx_role: admin\nx-debug: 1",
        )
        .await;
    assert_eq!(reply.line(), "GET /v2/users?q=1");
    let names = [
        "host",
        "x-forwarded-host",
        "x-forwarded-prefix",
        "x-role",
        "x_role",
        "x-debug",
    ];
    let expected = [
        Some("inner"),
        Some("a"),
        Some("/api"),
        Some("guest"),
        None,
        None,
    ];
    assert_eq!(names.map(|name| reply.received(name)), expected);
    assert_eq!(
        [reply.header("x-frame-options"), reply.header("server")],
        [Some("DENY"), None]
    );
    assert_eq!(front.get("a/other", "").await.status, 404);
    assert_eq!(front.get("a/api/..%2f..%2fadmin", "").await.status, 400);
}

#[tokio::test]
async fn a_refusal_gets_the_response_headers_of_the_steps_before_it() {
    let front = Front::start(json!({
        "middlewares": { "early": { "response_headers": { "set": { "X-Early": "1" } } } },
        "routes": [{
            "middlewares": ["early"], "allow": [], "respond": { "status": 204 },
            "response_headers": { "set": { "X-Late": "1" } },
        }],
    }));
    let reply = front.get("a/", "").await;
    assert_eq!(reply.status, 403);
    assert_eq!(
        [reply.header("x-early"), reply.header("x-late")],
        [Some("1"), None]
    );
}

#[tokio::test]
async fn lists_of_addresses_believe_only_trusted_proxies() {
    let routes =
        json!([{ "allow": ["10.0.0.0/8"], "deny": ["10.9.0.0/16"], "respond": { "status": 200 } }]);
    let direct = Front::start(json!({ "routes": routes }));
    assert_eq!(
        direct.get("a/", "x-forwarded-for: 10.0.0.1").await.status,
        403
    );
    let behind = Front::start(json!({ "routes": routes, "trusted_proxies": ["127.0.0.1"] }));
    for (clients, status) in [
        ("10.0.0.1", 200),
        ("10.9.0.1", 403),
        ("10.0.0.1, 192.0.2.1", 403),
        ("nobody", 403),
    ] {
        let reply = behind
            .get("a/", &format!("x-forwarded-for: {clients}"))
            .await;
        assert_eq!(reply.status, status, "{clients}");
    }
}

#[tokio::test]
async fn a_rate_limit_says_when_to_return_and_survives_a_change_of_its_route() {
    let block = |body: &str| {
        let limit = json!({ "requests": 1, "period": "1h", "burst": 2, "per": "header:X-Key" });
        json!({ "routes": [{ "rate_limit": limit, "respond": { "body": body } }] })
    };
    let front = Front::start(block("old"));
    for status in [200, 200, 429] {
        assert_eq!(front.get("a/", "x-key: one").await.status, status);
    }
    front.edge.change(load(block("new")).unwrap());
    assert_eq!(front.get("a/", "x-key: two").await.body, "new");
    let reply = front.get("a/", "x-key: one").await;
    let seconds: u64 = reply.header("retry-after").unwrap().parse().unwrap();
    assert!(
        reply.status == 429 && (1..=3600).contains(&seconds),
        "{reply:?}"
    );
}

#[tokio::test]
async fn a_request_counts_as_in_flight_until_its_response_ends() {
    let (front, _web) = Front::with_route(json!({ "max_in_flight": 1 })).await;
    let headers = "content-length: 1\nexpect: 100-continue\nconnection: close";
    let mut first = front.begin("POST", "a/", headers).await;
    assert_eq!(Reply::read(&mut first).await.status, 100);
    assert_eq!(front.get("a/", "").await.status, 429);
    first.write_all(b"x").await.unwrap();
    first.read_to_end(&mut Vec::new()).await.unwrap();
    assert_eq!(front.get("a/", "").await.status, 200);
}

#[tokio::test]
async fn a_body_is_limited_whether_or_not_it_has_a_length() {
    let (front, web) = Front::with_route(json!({ "max_body_bytes": 20_000 })).await;
    let chunked = async |bytes: usize| {
        let body = format!("{bytes:x}\r\n{}\r\n0\r\n\r\n", "x".repeat(bytes));
        front
            .send("POST", "a/", "transfer-encoding: chunked", &body)
            .await
            .status
    };
    assert_eq!(
        front
            .send("POST", "a/", "content-length: 20001", "")
            .await
            .status,
        413
    );
    assert_eq!(web.connections(), 0);
    assert_eq!([chunked(20_000).await, chunked(20_001).await], [200, 413]);
    // The instance has begun to read this one.
    let headers = "transfer-encoding: chunked\nexpect: 100-continue";
    let mut stream = front.begin("POST", "a/", headers).await;
    assert_eq!(Reply::read(&mut stream).await.status, 100);
    stream
        .write_all(format!("5000\r\n{}\r\n", "x".repeat(0x5000)).as_bytes())
        .await
        .unwrap();
    assert_eq!(Reply::read(&mut stream).await.status, 413);
    let status = front.edge.status(front.proxy.address());
    assert_eq!(status.first().unwrap().instances.first().unwrap().errors, 0);
}

#[tokio::test]
async fn a_redirect_that_would_be_too_long_has_no_location() {
    let redirect = json!({ "regex": ".+", "to": format!("https://b/{}", "$0".repeat(300)) });
    let front = Front::start(json!({ "routes": [{ "redirect": redirect }] }));
    let reply = front.get(&format!("a/{}", "x".repeat(1000)), "").await;
    assert_eq!((reply.status, reply.header("location")), (414, None));
}

#[tokio::test]
async fn limits_keep_their_counts_when_their_routes_move() {
    let rate = json!({ "requests": 1, "period": "1h" });
    let limited = |host| json!({ "host": host, "rate_limit": rate, "respond": { "status": 200 } });
    let busy = json!({ "host": "b", "max_in_flight": 1, "service": "web" });
    let front = Front::start(json!({ "routes": [limited("a"), busy] }));
    let web = Echo::start("web-1").await;
    let _watches = front.answer_watches(&[web.row("web", &[])]).await;
    assert_eq!(front.get("a/", "").await.status, 200);
    let mut open = front
        .begin("POST", "b/", "content-length: 1\nexpect: 100-continue")
        .await;
    assert_eq!(Reply::read(&mut open).await.status, 100);
    front
        .edge
        .change(load(json!({ "routes": [limited("c"), limited("a"), busy] })).unwrap());
    for (url, status) in [("a/", 429), ("b/", 429), ("c/", 200)] {
        assert_eq!(front.get(url, "").await.status, status, "{url}");
    }
}

#[tokio::test]
async fn forwarded_never_contradicts_a_header_that_a_route_sets() {
    let edits = json!({ "set": { "X-Forwarded-Proto": "https" } });
    let (front, _web) = Front::with_route(json!({ "request_headers": edits })).await;
    let reply = front.get("a/", "").await;
    assert_eq!(
        [
            reply.received("x-forwarded-proto"),
            reply.received("forwarded")
        ],
        [Some("https"), None]
    );
}

#[tokio::test]
async fn behind_a_proxy_that_ends_tls_a_tag_does_not_redirect_and_names_the_port() {
    let front = Front::start(json!({ "routes_from_tags": true, "trusted_proxies": ["127.0.0.1"] }));
    let web = Echo::start("web-1").await;
    let tags = [
        "urlprefix-r/",
        "urlprefix-r:80/ redirect=301,https://$host$path",
    ];
    front.register("web", &[web.row("web", &tags)]);
    assert_eq!(front.get("r/a", "").await.status, 301);
    for (url, more, port) in [
        ("r/a", "", "443"),
        ("r:81/a", "", "81"),
        ("r/a", "x-forwarded-port: 82", "82"),
    ] {
        let reply = front
            .get(url, &format!("x-forwarded-proto: https\n{more}"))
            .await;
        assert_eq!(
            (reply.status, reply.received("x-forwarded-port")),
            (200, Some(port))
        );
    }
}
