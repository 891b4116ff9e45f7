//! The gRPC connection that agents of Consul 1.10 and later open to the server port, and the list
//! of the calls that a server cannot answer.

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use hyper::Request;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tribune_api::operator::consul_agents::UNANSWERED_PATH;
use tribune_testkit::consul_agent::ConsulAgent;
use tribune_testkit::{Agent, AgentCommand, WAIT_MAX};

use super::consul_agents::{GRPC, SERVES, TLS, dial, is_served, tls_config};
use crate::support::tls::{STRICT, make_ca, show, trust};
use crate::{program_path, temp_dir};

const SUBSCRIBE: &str = "example.StateChangeSubscription/Subscribe";
const TRUST_BUNDLES: &str = "example.PeeringService/TrustBundleListByService";
const UNKNOWN: &str = "example.Future/Call";
const FAILED_PRECONDITION: &str = "9";
const UNIMPLEMENTED: &str = "12";

type GrpcClient = SendRequest<Bytes>;

struct Status {
    code: String,
    message: String,
}

async fn connect(server: &AgentCommand, first_byte: u8) -> TcpStream {
    let mut socket = TcpStream::connect(server.rpc()).await.expect("a port");
    socket.write_u8(first_byte).await.expect("the first byte");
    socket
}

async fn start_http2(socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> GrpcClient {
    let (client, connection) = h2::client::handshake(socket).await.expect("a handshake");
    tokio::spawn(connection);
    client
}

/// Sends a call whose body has `body_bytes` bytes.
async fn send(client: &GrpcClient, method: &str, body_bytes: usize) -> ResponseFuture {
    let request = Request::post(format!("http://consul/{method}"))
        .header("content-type", "application/grpc")
        .body(())
        .expect("a request");
    let mut client = client.clone().ready().await.expect("an open connection");
    let (response, mut body) = client.send_request(request, false).expect("a stream");
    body.send_data(vec![0; body_bytes].into(), true)
        .expect("a body");
    response
}

async fn status_of(response: ResponseFuture) -> Status {
    let response = timeout(WAIT_MAX, response).await.expect("in time");
    let response = response.expect("a response");
    assert_eq!(response.status(), 200);
    assert!(response.body().is_end_stream());
    let header = |name| response.headers()[name].to_str().expect("text").to_owned();
    assert_eq!(header("content-type"), "application/grpc");
    Status {
        code: header("grpc-status"),
        message: header("grpc-message"),
    }
}

async fn call(client: &GrpcClient, method: &str) -> Status {
    let empty_message_bytes = 5;
    status_of(send(client, method, empty_message_bytes).await).await
}

fn unanswered(server: &Agent) -> Value {
    serde_json::from_str(&server.get(UNANSWERED_PATH).expect("a list")).expect("JSON")
}

#[tokio::test]
async fn an_agent_is_judged_by_its_calls() {
    let command = AgentCommand::dev(program_path()).arg("-log-level=info");
    let command = command.config(SERVES);
    let mut server = crate::start(&command);
    let client = start_http2(connect(&command, GRPC).await).await;
    assert_eq!(call(&client, TRUST_BUNDLES).await.code, FAILED_PRECONDITION);
    assert_eq!(unanswered(&server), json!([]));

    let mut agent = ConsulAgent::new(dial(&command, &[])).unwrap();
    for _ in 0..2 {
        assert_eq!(call(&client, UNKNOWN).await.code, UNIMPLEMENTED);
        agent.call("KVS.Future", &json!({})).unwrap().unwrap_err();
    }
    agent.call("Future.Call", &json!({})).unwrap().unwrap_err();
    server.process.wait_for_log("Future.Call").unwrap();
    let log = server.process.log();
    assert!(!log.contains("use_streaming_backend"), "{log}");
    for method in [UNKNOWN, "KVS.Future"] {
        assert_eq!(log.matches(method).count(), 1, "{log}");
    }

    let refusal = call(&client, SUBSCRIBE).await;
    assert_eq!(refusal.code, UNIMPLEMENTED);
    assert!(refusal.message.contains("use_streaming_backend = false"));
    server
        .process
        .wait_for_log("use_streaming_backend = false")
        .unwrap();
    let agents = json!([{"Address": "127.0.0.1", "Node": ""}]);
    let expected = json!([
        {"Method": "Future.Call", "Protocol": "rpc", "Agents": agents},
        {"Method": "KVS.Future", "Protocol": "rpc", "Agents": agents},
        {"Method": UNKNOWN, "Protocol": "grpc", "Agents": agents},
        {"Method": SUBSCRIBE, "Protocol": "grpc", "Agents": agents},
    ]);
    assert_eq!(unanswered(&server), expected);
}

#[tokio::test]
async fn grpc_works_inside_tls_with_or_without_its_first_byte() {
    let dir = temp_dir();
    let ca = dir.path();
    make_ca(ca);
    let tls = format!("{}{}{STRICT}\n", trust(ca), show(ca, "server-consul-0"));
    let command = crate::server(&ca.join("data")).config(&format!("{SERVES}{tls}"));
    let _server = crate::start(&command);
    let connector = TlsConnector::from(tls_config(ca, Some("client-consul-0")));
    for first_bytes in [&[GRPC][..], &[]] {
        let name = "server.dc1.consul".try_into().unwrap();
        let socket = connect(&command, TLS).await;
        let mut socket = connector.connect(name, socket).await.unwrap();
        socket.write_all(first_bytes).await.unwrap();
        let client = start_http2(socket).await;
        assert_eq!(call(&client, UNKNOWN).await.code, UNIMPLEMENTED);
    }

    let without_tls = start_http2(connect(&command, GRPC).await).await;
    let refused = send(&without_tls, UNKNOWN, 0).await;
    timeout(WAIT_MAX, refused).await.unwrap().unwrap_err();
}

#[tokio::test]
async fn many_calls_and_large_bodies_get_their_status() {
    let command = AgentCommand::dev(program_path()).arg("-log-level=info");
    let command = command.config(SERVES);
    let _server = crate::start(&command);
    let client = start_http2(connect(&command, GRPC).await).await;
    let large = send(&client, UNKNOWN, 8 << 20).await;
    assert_eq!(status_of(large).await.code, UNIMPLEMENTED);
    assert_eq!(client.current_max_send_streams(), 256);

    let mut responses = Vec::new();
    for _ in 0..600 {
        responses.push(send(&client, TRUST_BUNDLES, 1000).await);
    }
    for response in responses {
        assert_eq!(status_of(response).await.code, FAILED_PRECONDITION);
    }
}

#[tokio::test]
async fn grpc_connections_are_limited_apart_from_the_others() {
    let limit = "limits { rpc_max_conns_per_client = 1 }";
    let command = AgentCommand::dev(program_path()).config(&format!("{SERVES}{limit}"));
    let mut server = crate::start(&command);
    let client = start_http2(connect(&command, GRPC).await).await;
    call(&client, TRUST_BUNDLES).await;
    assert!(is_served(dial(&command, &[])));

    let _second = connect(&command, GRPC).await;
    server
        .process
        .wait_for_log("raise limits.rpc_max_conns_per_client")
        .unwrap();
}
