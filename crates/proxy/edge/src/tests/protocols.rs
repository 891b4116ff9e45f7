//! What any balancer does holds at a front door too.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tribune_base::task::{boxed, spawn};

use super::instance::{BoxingExecutor, Speaks};
use super::*;

#[tokio::test]
async fn requests_get_via_and_a_loop_ends() {
    let front = Front::start(json!({ "service": "web" }));
    let web = Echo::start("web-1").await;
    let mut row = web.row("web", &[]);
    let watch = front
        .answer_watches(std::slice::from_ref(&row))
        .await
        .pop()
        .unwrap();
    let reply = front.get("a/", "").await;
    assert!(reply.received("via").unwrap().starts_with("1.1 tribune-"));
    assert_eq!(
        reply.received("forwarded"),
        Some("for=127.0.0.1;proto=http;host=\"a\"")
    );
    let last = front.send("OPTIONS", "a/", "max-forwards: 0", "").await;
    assert_eq!((last.status, last.header("x-instance")), (200, None));
    assert_eq!(front.get("a b/", "").await.status, 400);
    row.service.port = front.proxy.address().port().into();
    answer(&watch, &[row]).unwrap();
    assert_eq!(front.get("a/", "").await.status, 508);
}

#[tokio::test]
async fn the_host_names_the_service_for_a_star() {
    let front = Front::start(json!({ "service": "*", "tags": ["public"], "filter": "a in b" }));
    let open = Echo::start("open").await;
    let hidden = Echo::start("hidden").await;
    let catalog = [open.row("web", &["public"]), hidden.row("web", &[])];
    let follow = async {
        let watch = front.edge.next_catalog_watch().await;
        answer(&watch, &catalog).unwrap();
        watch
    };
    let (names, _watch) = tokio::join!(front.instances("web.service.consul/", "", 3), follow);
    assert_eq!(names, ["open"]);
    assert_eq!(front.get("example.org/", "").await.status, 404);
    let status = front.edge.status(front.proxy.address());
    let services = status
        .iter()
        .map(|service| (&*service.service, &*service.filter));
    assert_eq!(Vec::from_iter(services), [("web", "a in b")]);
}

#[tokio::test]
async fn a_question_about_a_star_reads_the_instances_before_any_request() {
    let front = Front::start(json!({ "service": "*" }));
    let web = Echo::start("web-1").await;
    let count = |service| {
        front
            .edge
            .named_instances(service)
            .map(|instances| instances.len())
    };
    assert_eq!(count("web"), None);
    let _watches = front.answer_watches(&[web.row("web", &[])]).await;
    assert_eq!(count("web"), Some(1));
}

#[tokio::test]
async fn the_policy_to_hash_chooses_the_instance() {
    let front =
        Front::start(json!({ "service": "web", "policy": "hash", "hash_on": "header:x-id" }));
    let one = Echo::start("one").await;
    let two = Echo::start("two").await;
    front
        .answer_watches(&[one.row("web", &[]), two.row("web", &[])])
        .await;
    let mut all = BTreeSet::new();
    for id in 0..8 {
        all.insert(front.instances("a/", &format!("x-id: {id}"), 2).await);
    }
    assert_eq!(Vec::from_iter(all), [["one"], ["two"]]);
}

#[tokio::test]
async fn a_websocket_outlasts_its_route_and_counts_as_in_flight() {
    let (front, _web) = Front::with_route(json!({ "max_in_flight": 1 })).await;
    let mut stream = front
        .begin("GET", "a/", "connection: upgrade\nupgrade: websocket")
        .await;
    assert_eq!(Reply::read(&mut stream).await.status, 101);
    assert_eq!(front.get("a/", "").await.status, 429);
    front
        .edge
        .change(load(json!({ "service": "other" })).unwrap());
    stream.write_u8(7).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn grpc_and_h2c_reach_the_instance_with_http2() {
    let routes = json!([
        { "path": "/h2c", "service": "web", "instance_protocol": "h2c", "host_header": "instance" },
        { "service": "web", "max_body_bytes": 4 },
    ]);
    let front = Front::start(json!({ "routes": routes }));
    let web = Echo::speaking("web-1", Speaks::Http2).await;
    front.answer_watches(&[web.row("web", &[])]).await;
    assert_eq!(
        front.get("a/h2c", "").await.line(),
        format!("GET http://{}/h2c", web.address)
    );
    let stream = TokioIo::new(TcpStream::connect(front.proxy.address()).await.unwrap());
    let (mut client, connection) = hyper::client::conn::http2::handshake(BoxingExecutor, stream)
        .await
        .unwrap();
    spawn(boxed(async { drop(connection.await) }));
    for (body, status) in [("call", 200), ("too long", 413)] {
        let call =
            Request::post("http://a/Service/Method").header("content-type", "application/grpc");
        let call = call.body(Full::<Bytes>::from(body)).unwrap();
        assert_eq!(client.send_request(call).await.unwrap().status(), status);
    }
}

#[tokio::test]
async fn a_route_that_skips_verification_shares_no_connection_with_one_that_verifies() {
    let made = rcgen::generate_simple_self_signed(["web.test".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(tribune_client::tls::provider());
    let server = server
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let server = server
        .with_single_cert(vec![made.cert.der().clone()], key.into())
        .unwrap();
    let web = Echo::speaking("web-1", Speaks::Tls(Arc::new(server).into())).await;
    let ca = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&ca, made.cert.pem()).unwrap();
    let block = |name: &str| {
        json!({
            "service": "web", "instance_tls": true, "instance_ca_file": ca.path(),
            "instance_server_name": name,
            "routes": [{ "path": "/lax", "service": "web", "instance_skip_verify": true }],
        })
    };
    let front = Front::start(block("web.test"));
    front.answer_watches(&[web.row("web", &[])]).await;
    assert_eq!(front.get("a/", "").await.status, 200);
    front.edge.change(load(block("other.test")).unwrap());
    assert_eq!(
        [
            front.get("a/lax", "").await.status,
            front.get("a/", "").await.status
        ],
        [200, 503]
    );
}

#[tokio::test]
async fn idle_websockets_do_not_use_up_the_requests_of_an_instance() {
    let front = Front::start(json!({ "service": "web", "max_requests": 1 }));
    let web = Echo::start("web-1").await;
    let _watches = front.answer_watches(&[web.row("web", &[])]).await;
    let mut websockets = Vec::new();
    for _ in 0..3 {
        let upgrade = "connection: upgrade\nupgrade: websocket";
        let mut stream = front.begin("GET", "a/", upgrade).await;
        assert_eq!(Reply::read(&mut stream).await.status, 101);
        websockets.push(stream);
    }
    assert_eq!(front.get("a/", "").await.status, 200);
}
