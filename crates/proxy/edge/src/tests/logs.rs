//! The access log and the request id.

use serde_json::{Value, json};

use super::{Echo, Front, load};

#[tokio::test]
async fn each_request_is_logged_as_its_client_sent_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let block = json!({
        "routes": [
            { "path": "/api/", "service": "web", "strip_prefix": true },
            { "path": "/gone", "service": "gone" },
        ],
        "access_log": { "path": path, "format": "json" },
        "request_id": true,
    });
    let front = Front::start(block.clone());
    let web = Echo::start("web-1").await;
    front.answer_watches(&[web.row("web", &[])]).await;
    let headers = "content-length: 3\nx-request-id: forged";
    let reply = front
        .send("POST", "a.example/api/x?token=s3cret", headers, "abc")
        .await;
    let id = reply.header("x-request-id").unwrap();
    assert_eq!((id.len(), reply.received("x-request-id")), (36, Some(id)));
    assert_eq!(front.get("a.example/gone", "").await.status, 503);
    front.edge.change(load(block).unwrap());
    assert_eq!(front.get("a.example/other", "").await.status, 404);
    assert_eq!(front.get("a b/api/", "").await.status, 400);
    let logins = front
        .get("ann:sesame@a.example/", "referer: http://ann:sesame@b/")
        .await;
    assert_eq!(logins.status, 400);
    let edge = front.edge.clone();
    drop(front);
    edge.flush_logs();
    let log = std::fs::read_to_string(path).unwrap();
    assert!(
        log.contains("REDACTED@a.example") && !log.contains("sesame"),
        "{log}"
    );
    let lines: Vec<_> = log
        .lines()
        .map(|line| line.parse::<Value>().unwrap())
        .collect();
    let statuses: Vec<_> = lines
        .iter()
        .map(|line| line.get("status").unwrap())
        .collect();
    assert_eq!(statuses, [200, 503, 404, 400, 400]);
    let expected = json!({
        "client": "127.0.0.1", "path": "/api/x?token=REDACTED", "host": "a.example",
        "route": "routes[0]", "service": "web", "request_id": id, "received_bytes": 3,
        "instance": format!("127.0.0.1:{}", web.row("web", &[]).service.port),
        "sent_bytes": reply.body.len(),
    });
    for (key, value) in expected.as_object().unwrap() {
        assert_eq!(lines[0].get(key), Some(value), "{key}");
    }
    assert_eq!(lines[1]["error"], "the catalog has no instance of gone");
    assert_eq!((lines[2].get("route"), lines[2].get("error")), (None, None));
}

#[tokio::test]
async fn a_trusted_proxy_keeps_its_request_id() {
    let block = json!({ "request_id": true, "service": "web", "trusted_proxies": ["127.0.0.1"] });
    let front = Front::start(block);
    let web = Echo::start("web-1").await;
    front.answer_watches(&[web.row("web", &[])]).await;
    let reply = front.get("a.example/", "x-request-id: first-hop").await;
    assert_eq!(reply.received("x-request-id"), Some("first-hop"));
}
