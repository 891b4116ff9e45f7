//! The steps that shape a response, the timeouts of a route, and the counts of its responses.

use std::io::Write as _;

use flate2::write::GzDecoder;
use tokio::net::TcpListener;

use super::*;

/// Starts a front door whose route leads to a listener that the test itself serves.
async fn with_own_instance(route: Value) -> (Front, TcpListener) {
    let (front, mut web) = Front::with_route(route).await;
    web.stop().await;
    (front, TcpListener::bind(web.address).await.unwrap())
}

/// Accepts a connection, and reads the head of its request.
async fn accept_request(instance: &TcpListener) -> TcpStream {
    let (mut stream, _) = timeout(TIME_MAX, instance.accept()).await.unwrap().unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    stream
}

/// Reads one chunk of an HTTP/1.1 body. The last one is empty.
async fn read_chunk(stream: &mut TcpStream) -> Vec<u8> {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        line.push(timeout(TIME_MAX, stream.read_u8()).await.unwrap().unwrap());
    }
    let length = usize::from_str_radix(str::from_utf8(&line).unwrap().trim(), 16).unwrap();
    let mut chunk = vec![0; length + 2];
    stream.read_exact(&mut chunk).await.unwrap();
    chunk.truncate(length);
    chunk
}

#[tokio::test]
async fn event_streams_do_not_use_up_the_requests_of_an_instance() {
    let front = Front::start(json!({ "service": "web", "max_requests": 1 }));
    let mut web = Echo::start("web-1").await;
    let _watches = front.answer_watches(&[web.row("web", &[])]).await;
    web.stop().await;
    let instance = TcpListener::bind(web.address).await.unwrap();

    let mut open = Vec::new();
    for content_type in ["text/event-stream", "Text/Event-Stream; a=b", "video/mp4"] {
        let mut client = front.begin("GET", "a/", "").await;
        let mut server = accept_request(&instance).await;
        let head = format!(
            "HTTP/1.1 200 OK\r\ncontent-type: {content_type}\r\n\
             transfer-encoding: chunked\r\n\r\n"
        );
        server.write_all(head.as_bytes()).await.unwrap();
        assert_eq!(Reply::read(&mut client).await.status, 200);
        open.push((client, server));
    }
    // Only the video counts.
    assert_eq!(front.get("a/", "").await.status, 503);
}

#[tokio::test]
async fn a_compressed_stream_is_not_held_back() {
    let (front, instance) = with_own_instance(json!({ "compress": true })).await;
    let mut client = front.begin("GET", "a/", "accept-encoding: br, gzip").await;
    let mut server = accept_request(&instance).await;
    let start = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n";
    server.write_all(start.as_bytes()).await.unwrap();
    let reply = Reply::read(&mut client).await;
    assert_eq!(reply.header("content-encoding"), Some("gzip"));
    assert_eq!(reply.header("vary"), Some("Accept-Encoding"));

    let mut decoder = GzDecoder::new(Vec::new());
    while decoder.get_ref() != b"first" {
        decoder.write_all(&read_chunk(&mut client).await).unwrap();
        decoder.flush().unwrap();
    }
    server.write_all(b"4\r\nlast\r\n0\r\n\r\n").await.unwrap();
    loop {
        let chunk = read_chunk(&mut client).await;
        if chunk.is_empty() {
            break;
        }
        decoder.write_all(&chunk).unwrap();
    }
    assert_eq!(decoder.finish().unwrap(), b"firstlast");
}

#[tokio::test]
async fn only_a_response_that_gains_is_compressed() {
    let (front, instance) = with_own_instance(json!({ "compress": { "min_bytes": 4 } })).await;
    for (accepted, head, body, expected) in [
        (
            "gzip",
            "200 OK\r\ncontent-type: image/svg+xml",
            "text",
            Some("gzip"),
        ),
        ("*", "404 Not Found", "text", Some("gzip")),
        ("gzip;q=0, *", "200 OK", "text", None),
        ("br", "200 OK", "text", None),
        ("gzip", "200 OK", "abc", None),
        ("gzip", "206 Partial Content", "text", None),
        ("gzip", "200 OK\r\ncontent-type: IMAGE/png", "text", None),
        (
            "gzip",
            "200 OK\r\ncontent-type: text/event-stream",
            "text",
            None,
        ),
        (
            "gzip",
            "200 OK\r\ncache-control: private, no-transform",
            "text",
            None,
        ),
        ("gzip", "200 OK\r\ncontent-encoding: br", "text", Some("br")),
    ] {
        let header = format!("accept-encoding: {accepted}");
        let mut client = front.begin("GET", "a/", &header).await;
        let mut server = accept_request(&instance).await;
        let framing = format!("connection: close\r\ncontent-length: {}", body.len());
        let response = format!("HTTP/1.1 {head}\r\n{framing}\r\n\r\n{body}");
        server.write_all(response.as_bytes()).await.unwrap();
        let reply = Reply::read(&mut client).await;
        assert_eq!(
            reply.header("content-encoding"),
            expected,
            "{accepted} {head}"
        );
    }
}

#[tokio::test]
async fn a_preflight_request_is_answered_before_the_login() {
    let (front, _web) = Front::with_route(json!({
        "cors": { "origins": ["https://app"], "methods": ["PUT"], "credentials": true },
        "basic_auth": { "users": ["ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="] },
    }))
    .await;
    for (method, origin, status, allowed) in [
        ("OPTIONS", "https://app", 200, Some("https://app")),
        ("OPTIONS", "https://other", 200, None),
        ("GET", "https://app", 401, Some("https://app")),
    ] {
        let headers = format!("origin: {origin}\naccess-control-request-method: PUT");
        let reply = front.send(method, "a/", &headers, "").await;
        let seen = (reply.status, reply.header("access-control-allow-origin"));
        assert_eq!(seen, (status, allowed), "{method} {origin}");
    }
    assert_eq!(front.send("OPTIONS", "a/", "", "").await.status, 401);
}

#[tokio::test]
async fn an_error_page_replaces_a_response_unless_its_own_service_is_down() {
    let front = Front::start(json!({ "routes": [{
        "service": "web",
        "basic_auth": { "users": ["ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="] },
        "error_pages": { "statuses": [401], "service": "pages", "path": "/{status}?to={url}" },
    }]}));
    let mut pages = Echo::start("pages").await;
    let _watches = front.answer_watches(&[pages.row("pages", &[])]).await;
    let reply = front.send("POST", "a/x?y", "if-none-match: 1", "").await;
    assert_eq!((reply.status, reply.instance()), (401, "pages"));
    assert_eq!(reply.line(), "GET /401?to=http%3A%2F%2Fa%2Fx%3Fy");
    assert_eq!(reply.received("if-none-match"), None);
    assert!(reply.header("www-authenticate").is_some());

    pages.stop().await;
    let reply = front.get("a/", "").await;
    assert_eq!((reply.status, reply.header("x-instance")), (401, None));
}

#[tokio::test]
async fn a_route_has_its_own_timeout_and_counts_its_responses_by_status() {
    let (front, instance) = with_own_instance(json!({ "response_timeout": "20ms" })).await;
    assert_eq!(front.send("POST", "a/", "", "").await.status, 504);
    drop(instance);

    let counts = front.edge.response_counts();
    let rows = counts
        .iter()
        .map(|row| (&*row.route, &*row.service, row.status, row.count));
    assert_eq!(Vec::from_iter(rows), [("routes[0]", "web", 504, 1)]);
}

#[tokio::test]
async fn a_compressed_response_has_a_weak_etag_and_keeps_its_head_if_it_breaks_off() {
    let (front, instance) = with_own_instance(json!({ "compress": true })).await;
    let mut client = front.begin("GET", "a/", "accept-encoding: gzip").await;
    let mut server = accept_request(&instance).await;
    let start = "HTTP/1.1 200 OK\r\netag: \"1\"\r\ntransfer-encoding: chunked\r\n\r\nbroken\r\n";
    server.write_all(start.as_bytes()).await.unwrap();
    let reply = Reply::read(&mut client).await;
    assert_eq!((reply.status, reply.header("etag")), (200, Some("W/\"1\"")));
}

#[tokio::test]
async fn the_request_for_an_error_page_has_no_header_that_a_later_step_controls() {
    let front = Front::start(json!({
        "middlewares": { "pages": { "error_pages": { "statuses": [503], "service": "pages" } } },
        "routes": [{
            "service": "web",
            "middlewares": ["pages"],
            "request_headers": { "remove": ["Remote-User"] },
        }],
    }));
    let pages = Echo::start("pages").await;
    let _watches = front.answer_watches(&[pages.row("pages", &[])]).await;
    let reply = front
        .get("a/", "remote-user: admin\naccept: text/html")
        .await;
    assert_eq!(reply.received("accept"), Some("text/html"));
    assert_eq!(reply.received("remote-user"), None);
}

#[tokio::test]
async fn a_response_stays_if_its_error_page_is_too_large() {
    let pages = json!({ "statuses": [404], "service": "web" });
    let (front, instance) = with_own_instance(json!({ "error_pages": pages })).await;
    let mut client = front.begin("GET", "a/", "").await;
    let mut servers = Vec::new();
    for (status, name, length) in [(404, "original", 0), (200, "page", 5 << 20)] {
        let mut server = accept_request(&instance).await;
        let head = format!("x-instance: {name}\r\nconnection: close\r\ncontent-length: {length}");
        let response = format!(
            "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{}",
            "x".repeat(length)
        );
        // The balancer closes the connection once the page has exceeded the limit.
        drop(server.write_all(response.as_bytes()).await);
        servers.push(server);
    }
    assert_eq!(Reply::read(&mut client).await.instance(), "original");
}
