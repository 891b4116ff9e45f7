//! The middlewares of a listener, and what its clients learn about failures.

use super::pki::{Ca, ask, is_refused, shake};
use super::*;

const GOOD_SESSION: &str = "cookie: session=good\r\n";

fn with_listener(protocol: &str, middlewares: Value) -> Value {
    let names: Vec<_> = middlewares.as_object().unwrap().keys().collect();
    json!({
        "routes_from_tags": true,
        "listeners": [{
            "name": "inner", "listen": "127.0.0.1:1", "protocol": protocol, "middlewares": names,
        }],
        "middlewares": middlewares,
    })
}

async fn ask_at(listener: &Proxy, url: &str, headers: &str) -> Reply {
    let mut stream = TcpStream::connect(listener.address()).await.unwrap();
    ask(&mut stream, url, headers).await
}

#[tokio::test]
async fn a_login_of_a_listener_comes_before_the_steps_of_each_route() {
    let login = json!({ "service": "sso", "path": "/auth", "response_headers": ["X-User"] });
    let middlewares = json!({
        "first": { "response_headers": { "add": { "X-Order": "listener" } } },
        "second": { "forward_auth": login },
    });
    let front = Front::start(with_listener("http", middlewares));
    let web = Echo::start("web").await;
    let _watches = front.answer_watches(&[web.row("sso", &[])]).await;
    let tags = [
        "traefik.enable=true",
        "traefik.http.routers.r.rule=Host(`a`)",
        "traefik.http.routers.r.middlewares=own",
        "traefik.http.middlewares.own.headers.customresponseheaders.X-Route=yes",
    ];
    front.register("web", &[web.row("web", &tags)]);
    let inner = front.open("inner");

    let refused = ask_at(&inner, "a/", "").await;
    let edits = (refused.header("x-order"), refused.header("x-route"));
    assert_eq!((refused.status, edits), (302, (Some("listener"), None)));

    let admitted = ask_at(&inner, "a/", GOOD_SESSION).await;
    let edits = (admitted.header("x-order"), admitted.header("x-route"));
    assert_eq!(edits, (Some("listener"), Some("yes")));
    assert_eq!(admitted.received("x-user"), Some("ann"));

    let mut stream = TcpStream::connect(inner.address()).await.unwrap();
    let forged_trailer = format!(
        "POST / HTTP/1.1\r\nhost: a\r\n{GOOD_SESSION}transfer-encoding: chunked\r\n\
         trailer: x-user, x-sum\r\n\r\n0\r\nx-user: eve\r\nx-sum: 1\r\n\r\n"
    );
    stream.write_all(forged_trailer.as_bytes()).await.unwrap();
    let reply = Reply::read(&mut stream).await;
    assert_eq!(reply.received("trailer-x-sum"), Some("received"));
    assert_eq!(reply.received("trailer-x-user"), None);

    let elsewhere = front.get("a/", "").await;
    assert_eq!((elsewhere.status, elsewhere.header("x-order")), (200, None));
}

#[tokio::test]
async fn a_reload_changes_the_middlewares_of_an_open_connection() {
    let allowing = |network| with_listener("http", json!({ "vpn": { "allow": [network] } }));
    let front = Front::start(allowing("10.8.0.0/16"));
    let web = Echo::start("web").await;
    front.register("web", &[web.row("web", &["urlprefix-a/"])]);
    let inner = front.open("inner");
    let mut stream = TcpStream::connect(inner.address()).await.unwrap();
    assert_eq!(ask(&mut stream, "a/", "").await.status, 403);
    front.edge.change(load(allowing("127.0.0.0/8")).unwrap());
    assert_eq!(ask(&mut stream, "a/", "").await.status, 200);
}

#[tokio::test]
async fn all_routes_of_a_listener_share_its_rate_limit() {
    let limit = json!({ "slow": { "rate_limit": { "requests": 1, "period": "1h" } } });
    let front = Front::start(with_listener("http", limit.clone()));
    let web = Echo::start("web").await;
    front.register("web", &[web.row("web", &["urlprefix-a/", "urlprefix-b/"])]);
    let inner = front.open("inner");
    assert_eq!(ask_at(&inner, "a/", "").await.status, 200);
    front
        .edge
        .change(load(with_listener("http", limit)).unwrap());
    assert_eq!(ask_at(&inner, "b/", "").await.status, 429);
}

#[tokio::test]
async fn a_tcp_route_cannot_bypass_the_protection_of_its_listener() {
    let ca = Ca::new(&["*.a.test"]);
    let web = Echo::start("web").await;
    let tags = [
        "traefik.enable=true",
        "traefik.tcp.routers.r.rule=HostSNI(`raw.a.test`)",
        "traefik.tcp.routers.r.tls=true",
    ];
    let hsts = json!({ "set": { "Strict-Transport-Security": "max-age=60" } });
    for (middleware, is_served) in [
        (json!({ "response_headers": hsts }), true),
        (json!({ "allow": ["127.0.0.0/8"] }), true),
        (json!({ "allow": ["10.8.0.0/16"] }), false),
        (json!({ "forward_auth": { "service": "sso" } }), false),
    ] {
        let mut block = with_listener("https", json!({ "only": middleware }));
        block["certificate_dir"] = ca.directory().into();
        let front = Front::start(block);
        front.register("web", &[web.row("web", &tags)]);
        let inner = front.open("inner");
        let stream = shake(&ca.client(None), inner.address(), "raw.a.test").await;
        let mut stream = stream.unwrap();
        if is_served {
            assert_eq!(ask(&mut stream, "a/", "").await.instance(), "web");
        } else {
            assert!(is_refused(&mut stream).await, "{middleware}");
        }
    }
}

#[tokio::test]
async fn a_failure_names_its_service_only_if_the_operator_asks_for_that() {
    let hidden = "Service Unavailable\n";
    let shown = "the catalog has no instance of billing\n";
    for (shows_details, expected) in [(false, hidden), (true, shown)] {
        let block = json!({ "service": "billing", "show_error_details": shows_details });
        let front = Front::start(block);
        let _watches = front.answer_watches(&[]).await;
        let reply = front.get("a/", "").await;
        assert_eq!((reply.status, &*reply.body), (503, expected));

        let traffic = front.edge.take_traffic().pop().unwrap().traffic;
        assert_eq!(traffic.last_fault.unwrap().text, shown.trim_end());
    }
}

#[tokio::test]
async fn a_listener_that_a_reload_removes_stays_protected() {
    let vpn = json!({ "vpn": { "allow": ["10.8.0.0/16"] } });
    let front = Front::start(with_listener("http", vpn));
    let web = Echo::start("web").await;
    front.register("web", &[web.row("web", &["urlprefix-a/"])]);
    let inner = front.open("inner");
    for _ in 0..2 {
        front
            .edge
            .change(load(json!({ "routes_from_tags": true })).unwrap());
        assert_eq!(ask_at(&inner, "a/", "").await.status, 403);
    }
    front
        .edge
        .change(load(with_listener("http", json!({}))).unwrap());
    assert_eq!(ask_at(&inner, "a/", "").await.status, 200);
}

#[tokio::test]
async fn a_broken_upload_does_not_reveal_the_service() {
    let (front, web) = Front::with_route(json!({})).await;
    let mut stream = front.begin("POST", "a/", "content-length: 9").await;
    stream.write_all(b"part").await.unwrap();
    while web.connections() == 0 {
        tokio::task::yield_now().await;
    }
    stream.shutdown().await.unwrap();
    let reply = Reply::read(&mut stream).await;
    assert_eq!((reply.status, &*reply.body), (400, "Bad Request\n"));
}
