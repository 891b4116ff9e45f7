//! What must not reach an instance, or another client.

use bytes::Bytes;
use hyper::HeaderMap;

use super::peers::*;
use super::*;
use crate::route::Route;

/// Answers with 200 once the connection has had credentials, and else with 401.
fn logs_connections_in(_: usize, stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    let mut is_known = false;
    while let Some(head) = read_head(&mut stream) {
        is_known |= head.contains("authorization");
        let status = if is_known { 200 } else { 401 };
        send(
            &mut stream,
            &format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n"),
        );
    }
}

#[test]
fn a_connection_that_is_logged_in_stays_with_its_client() {
    const GET: &str = "GET / HTTP/1.1\r\nHost: web\r\n";
    for login in [
        "Authorization: Negotiate dA==",
        "Proxy-Authorization: ntlm\tdA==",
        "Authorization: x, NTLM dA==",
    ] {
        let world = World::start(
            LoadBalancer::default(),
            &[logs_connections_in, logs_connections_in],
        );
        let strangers = || {
            (0..4)
                .map(|_| status(&mut client_with(&world, &format!("{GET}\r\n"))))
                .collect::<Vec<_>>()
        };
        let mut user = client_with(&world, &format!("{GET}{login}\r\n\r\n"));
        assert_eq!(status(&mut user), "200");
        for _ in 0..2 {
            assert_eq!(strangers(), ["401"; 4], "{login}");
            send(&mut user, &format!("{GET}\r\n"));
            assert_eq!(status(&mut user), "200", "{login}");
        }
        drop(user);
        assert_eq!(strangers(), ["401"; 4], "{login}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_login_by_http2_counts_for_one_request() {
    let settings = quick();
    let world = World::start(settings, &[logs_connections_in]);
    let Channel(sender) = Channel::open(&world).await;
    for (header, expected) in [("authorization", 200), ("x-other", 401)] {
        let request = hyper::Request::get("http://web/").header(header, "Negotiate dA==");
        let (response, _) = sender
            .clone()
            .send_request(request.body(()).unwrap(), true)
            .unwrap();
        assert_eq!(in_time(response).await.unwrap().status(), expected);
    }
}

#[test]
fn a_request_without_a_clear_target_is_refused() {
    let world = World::start(LoadBalancer::default(), &[echoes]);
    for (line, host, expected) in [
        ("CONNECT web:443", "web:443", "400"),
        ("GET /", "other.example/a?", "400"),
        ("GET http://web/", "a b", "400"),
        ("GET web", "web", "400"),
        ("GET *", "web", "400"),
        ("OPTIONS *", "[::1]:80", "200"),
    ] {
        let mut client = client_with(&world, &format!("{line} HTTP/1.1\r\nHost: {host}\r\n\r\n"));
        assert_eq!(status(&mut client), expected, "{line}");
    }
}

#[test]
fn an_instance_gets_the_path_that_the_routes_have_seen() {
    let routes = vec![Route {
        path: "/%70ublic/".into(),
        service: "web".into(),
        ..Route::default()
    }];
    let (proxy, mut services) = start(
        LoadBalancer {
            routes,
            ..LoadBalancer::default()
        },
        &TlsConfigs::default(),
    );
    let web = services.try_recv().unwrap();
    let instance = World::start(LoadBalancer::default(), &[echoes]);
    web.set(instances(&instance.addresses));
    let world = World {
        proxy,
        web,
        _services: services,
        addresses: Vec::new(),
    };
    for (path, expected) in [
        ("/admin/../public/a?b/../c", "GET /public/a?b/../c HTTP"),
        ("/public//%7ea", "GET /public//%7ea HTTP"),
        ("/public/%2e%2e/admin", "HTTP/1.1 404"),
        ("/public/..%2Fadmin", "HTTP/1.1 400"),
    ] {
        let answer = world.request(&format!(
            "GET {path} HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n"
        ));
        assert!(answer.contains(expected), "{path}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_trailer_describes_the_client() {
    let (address, mut calls) = http2_instance(&roomy()).await;
    let settings = quick();
    let world = World::of(settings, vec![address]);
    let (_response, mut body) = Channel::open(&world).await.begin("/held");
    let names = [
        "x-forwarded-client-cert",
        "x_forwarded_for",
        "x.real.ip",
        "authorization",
        "x-sum",
    ];
    let trailers = names.map(|name| (name.parse().unwrap(), "1".parse().unwrap()));
    body.send_data(Bytes::from("a"), false).unwrap();
    body.send_trailers(HeaderMap::from_iter(trailers)).unwrap();
    let (request, _respond) = in_time(calls.recv()).await.unwrap();
    let (_, trailers) = in_time(read_all(request.into_body())).await.unwrap();
    assert_eq!(Vec::from_iter(trailers.unwrap().keys()), ["x-sum"]);
}

#[test]
fn a_folded_header_arrives_whole() {
    let (world, listener) = with_listener(LoadBalancer::default());
    let mut client = client_with(&world, "GET / HTTP/1.1\r\nHost: web\r\n\r\n");
    let (mut instance, _) = next_request(&listener);
    send(
        &mut instance,
        "HTTP/1.1 204 X\r\nSet-Cookie: a=1;\r\n\tSecure;\r\n HttpOnly\r\n\r\n",
    );
    assert!(
        read_head(&mut client)
            .unwrap()
            .contains("set-cookie: a=1; Secure; HttpOnly\r\n")
    );
}

#[test]
fn an_old_client_can_tell_a_cut_response_from_a_whole_one() {
    let (world, listener) = with_listener(LoadBalancer::default());
    for (end, is_whole) in [("", false), ("0\r\n\r\n", true)] {
        let mut client = client_with(&world, "GET / HTTP/1.0\r\n\r\n");
        let (mut instance, _) = next_request(&listener);
        send(
            &mut instance,
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n",
        );
        assert_eq!(status(&mut client), "200");
        send(&mut instance, end);
        drop(instance);
        assert_eq!(client.read_to_end(&mut Vec::new()).is_ok(), is_whole);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn each_version_of_http_gets_only_the_lengths_that_it_allows() {
    let (world, listener) = with_listener(quick());
    let Channel(sender) = Channel::open(&world).await;
    for answer in [
        "204 X\r\nContent-Length: 5\r\nConnection: close\r\n\r\n",
        "200 X\r\nTransfer-Encoding: chunked\r\n\r\n\
         0\r\nContent-Length: 0\r\nConnection: a\r\n\r\n",
    ] {
        let request = hyper::Request::post("http://web/").body(()).unwrap();
        let (response, _) = sender.clone().send_request(request, true).unwrap();
        let (mut instance, head) = next_request(&listener);
        assert!(head.contains("content-length: 0\r\n"), "{head}");
        send(&mut instance, &format!("HTTP/1.1 {answer}"));
        let (head, body) = in_time(response).await.unwrap().into_parts();
        let trailers = in_time(read_all(body)).await.unwrap().1.unwrap_or_default();
        assert!(!head.headers.contains_key("content-length") && trailers.is_empty());
    }
}

#[test]
fn the_refusal_of_an_invalid_head_request_has_no_body() {
    let world = World::start(LoadBalancer::default(), &[answers]);
    let response = world.request("HEAD / HTTP/1.1\r\nHost: web\r\na b: c\r\n\r\n");
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    assert!(response.ends_with("\r\n\r\n"), "{response}");
}

#[test]
fn a_client_learns_which_protocol_an_instance_requires() {
    let requires_websocket: Behaviour = |_, stream| {
        let mut stream = BufReader::new(stream);
        read_head(&mut stream);
        let head = "HTTP/1.1 426 No\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
        stream.get_mut().write_all(head.as_bytes()).unwrap();
    };
    let response = World::start(LoadBalancer::default(), &[requires_websocket]).get();
    assert!(response.contains("upgrade: websocket\r\n"), "{response}");
    assert!(response.contains("connection: upgrade\r\n"), "{response}");
}

#[test]
fn a_tls_client_that_sends_no_request_is_told_of_the_close() {
    let (of_clients, of_instances) = tls();
    let settings = with_limits(Limits {
        idle_timeout: Duration::from_millis(100),
        ..Limits::default()
    });
    let world = World::with_tls(settings, &of_clients, Vec::new());
    let config = of_instances.of_instances.unwrap();
    let connection = rustls::ClientConnection::new(config, "web.test".try_into().unwrap());
    let mut client = rustls::StreamOwned::new(connection.unwrap(), world.connect());
    // Without TLS's `close_notify`, the read would fail.
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
}
