//! Basic authentication and forward authentication.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::*;

/// The password of both is `secret`.
const ANN: &str = "ann:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";
const BOB: &str = "bob:$apr1$Zx3.k9/q$9v0zz2TJUix7DJfR3yC/R.";

fn login(credentials: &str) -> String {
    format!("authorization: Basic {}", STANDARD.encode(credentials))
}

#[tokio::test]
async fn only_a_user_with_the_right_password_reaches_the_instance() {
    let auth = json!({
        "users": [ANN, BOB], "realm": "the \"shop\"", "remove_header": true,
        "user_header": "X-User",
    });
    let (front, web) = Front::with_route(json!({ "basic_auth": auth })).await;
    let twice = format!("{}\n{}", login("ann:secret"), login("root:"));
    for headers in [
        "",
        "authorization: Basic !",
        &login("ann:wrong"),
        &login("eve:secret"),
        &twice,
    ] {
        let reply = front.get("a/", headers).await;
        let challenge = reply.header("www-authenticate");
        assert_eq!(
            (reply.status, challenge),
            (401, Some(r#"Basic realm="the \"shop\"""#))
        );
    }
    assert_eq!(web.connections(), 0);
    for user in ["ann", "bob", "ann"] {
        let headers = format!(
            "{}\nx-user: root\nx_user: root",
            login(&format!("{user}:secret"))
        );
        let reply = front.get("a/", &headers).await;
        let received = ["x-user", "x_user", "authorization"].map(|name| reply.received(name));
        assert_eq!(received, [Some(user), None, None]);
    }
    for credentials in ["ann:wrong", "eve:secret"] {
        assert_eq!(front.get("a/", &login(credentials)).await.status, 401);
    }
}

#[tokio::test]
async fn a_user_who_is_removed_from_the_file_is_not_remembered() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("users");
    let route = json!({ "basic_auth": { "users_file": path }, "respond": { "status": 200 } });
    let block = json!({ "routes": [route] });
    assert!(
        load(block.clone())
            .err()
            .unwrap()
            .to_string()
            .contains("cannot read")
    );
    std::fs::write(&path, BOB).unwrap();
    let front = Front::start(block.clone());
    assert_eq!(front.get("a/", &login("bob:secret")).await.status, 200);
    std::fs::write(&path, ANN).unwrap();
    front.edge.change(load(block).unwrap());
    assert_eq!(front.get("a/", &login("bob:secret")).await.status, 401);
}

#[test]
fn a_password_in_plain_text_is_refused_without_being_repeated() {
    let block =
        json!({ "routes": [{ "basic_auth": { "users": ["ann:hunter2"] }, "service": "web" }] });
    let error = load(block).err().unwrap().to_string();
    assert!(
        error.contains("\"ann\" is not bcrypt") && !error.contains("hunter2"),
        "{error}"
    );
}

#[tokio::test]
async fn an_authentication_server_decides_and_names_the_user() {
    let mut server = Echo::start("auth").await;
    let url = format!("http://{}/auth?app=1", server.address);
    let auth = json!({ "url": url, "response_headers": ["X-User", "X-Groups"] });
    let (front, web) = Front::with_route(json!({ "forward_auth": auth })).await;
    let claims = "x-user: root\nx_groups: admins\nx-original-url: /open\nx-forwarded-uri: /open";
    let headers = format!("{claims}\ncontent-length: 4");
    let denied = front
        .send("POST", "a.test/pay?id=1", &headers, "data")
        .await;
    assert_eq!(
        (denied.status, denied.header("location")),
        (302, Some("https://login/"))
    );
    assert_eq!((denied.line(), web.connections()), ("GET /auth?app=1", 0));
    for (name, value) in [
        ("host", Some(&*server.address.to_string())),
        ("x-forwarded-method", Some("POST")),
        ("x-forwarded-proto", Some("http")),
        ("x-forwarded-host", Some("a.test")),
        ("x-forwarded-uri", Some("/pay?id=1")),
        ("x-forwarded-for", Some("127.0.0.1")),
        ("x-original-url", None),
        ("content-length", None),
    ] {
        assert_eq!(denied.received(name), value, "{name}");
    }
    let headers = format!("{headers}\ncookie: session=good");
    let allowed = front.send("POST", "a.test/pay", &headers, "data").await;
    assert!(
        allowed.instance() == "web-1" && allowed.body.ends_with("\ndata"),
        "{allowed:?}"
    );
    let received = ["x-user", "x_groups", "x-auth-level"].map(|name| allowed.received(name));
    assert_eq!(received, [Some("ann"), None, None]);
    assert_eq!(server.connections(), 1);
    server.stop().await;
    assert_eq!(
        front.get("a.test/", "cookie: session=good").await.status,
        503
    );
}

#[tokio::test]
async fn an_authentication_server_is_asked_about_the_path_that_the_instance_reads() {
    let server = Echo::start("auth").await;
    let auth = json!({ "url": format!("http://{}/auth", server.address) });
    let (front, _web) = Front::with_route(json!({ "forward_auth": auth })).await;
    for url in [
        "a/public/../admin?q",
        "a/public/%2e%2E/admin?q",
        "a/%61dmin?q",
    ] {
        assert_eq!(
            front.get(url, "").await.received("x-forwarded-uri"),
            Some("/admin?q"),
            "{url}"
        );
    }
    let session = "cookie: session=good";
    assert_eq!(
        front.get("a/admin/../public", session).await.line(),
        "GET /public"
    );
    assert_eq!(
        front.get("a/%7eann/a%2fb", session).await.line(),
        "GET /%7eann/a%2fb"
    );
    for url in ["a/public/..%2Fadmin", "a/public/..;/admin"] {
        assert_eq!(front.get(url, session).await.status, 400, "{url}");
    }
}

#[tokio::test]
async fn a_service_can_authenticate_and_gets_only_the_listed_headers() {
    let auth = json!({ "service": "auth", "path": "/auth", "request_headers": ["Cookie"] });
    let front =
        Front::start(json!({ "routes": [{ "forward_auth": auth, "respond": { "status": 204 } }] }));
    let server = Echo::start("auth-1").await;
    let watches = front.answer_watches(&[server.row("auth", &[])]).await;
    let denied = front.get("a/", "cookie: session=bad\nx-other: 1").await;
    let received = ["host", "cookie", "x-other"].map(|name| denied.received(name));
    assert_eq!(received, [Some("auth"), Some("session=bad"), None]);
    assert_eq!(front.get("a/", "cookie: session=good").await.status, 204);
    answer(watches.first().unwrap(), &[]).unwrap();
    assert_eq!(front.get("a/", "cookie: session=good").await.status, 503);
}

#[tokio::test]
async fn a_pattern_of_response_headers_also_removes_those_of_the_client() {
    let server = Echo::start("auth").await;
    let web = Echo::start("web-1").await;
    let url = format!("http://{}/auth", server.address);
    let front = Front::start(json!({ "routes_from_tags": true, "allowed_auth_urls": [url] }));
    let tags = [
        "traefik.enable=true",
        "traefik.http.routers.web.middlewares=sso",
        &format!("traefik.http.middlewares.sso.forwardauth.address={url}"),
        "traefik.http.middlewares.sso.forwardauth.authResponseHeadersRegex=^X-Auth-",
    ];
    front.register("web", &[web.row("web", &tags)]);
    let reply = front
        .get(
            "web/",
            "cookie: session=good\nx_auth_level: 9\nx-auth-role: root",
        )
        .await;
    let received = ["x-auth-level", "x_auth_level", "x-auth-role"].map(|name| reply.received(name));
    assert_eq!(received, [Some("2"), None, None], "{reply:?}");
}

#[tokio::test]
async fn an_authentication_server_behind_its_own_route_is_not_asked_without_end() {
    let front = Front::start(json!({ "service": "web" }));
    let url = format!("http://{}/", front.proxy.address());
    let auth = json!({ "url": url, "request_headers": ["Cookie"] });
    let block = json!({ "routes": [{ "forward_auth": auth, "respond": { "status": 200 } }] });
    front.edge.change(load(block).unwrap());
    assert_eq!(front.get("a/", "").await.status, 503);
}

#[test]
fn a_url_with_a_raw_sign_in_its_password_is_refused_without_showing_it() {
    for url in ["http://ann:4711#x@sso/", "http://ann:4711?x@sso/"] {
        let route = json!({ "service": "web", "forward_auth": { "url": url } });
        let error = load(json!({ "routes": [route] }))
            .err()
            .unwrap()
            .to_string();
        assert!(
            error.contains("not a valid address") && !error.contains("4711"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn no_trailer_stands_in_for_a_header_that_the_front_door_decides_on() {
    let server = Echo::start("sso").await;
    let web = Echo::start("web-1").await;
    let url = format!("http://{}/auth", server.address);
    let route = json!({
        "service": "web",
        "basic_auth": { "users": [BOB], "user_header": "X-Name" },
        "forward_auth": { "url": url, "response_headers": ["X-Groups"] },
        "request_headers": { "set": { "X-Tenant": "a" }, "remove": ["X-Debug"] },
    });
    let front = Front::start(json!({ "routes": [route], "request_id": true }));
    front.answer_watches(&[web.row("web", &[])]).await;
    let names = "x-client-subject,x-name,x_groups,x-tenant,x.debug,x-request-id,x-sum";
    let headers = format!(
        "{}\ncookie: session=good\ntransfer-encoding: chunked\ntrailer: {names}",
        login("bob:secret")
    );
    let trailers = String::from_iter(names.split(',').map(|name| format!("{name}: 1\r\n")));
    let reply = front
        .send(
            "POST",
            "a/",
            &headers,
            &format!("1\r\na\r\n0\r\n{trailers}\r\n"),
        )
        .await;
    let received: Vec<_> = reply
        .body
        .lines()
        .filter(|line| line.starts_with("trailer-"))
        .collect();
    assert_eq!(received, ["trailer-x-sum: received"], "{reply:?}");
}
