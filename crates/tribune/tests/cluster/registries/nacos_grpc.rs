//! The gRPC protocol of Nacos 2 and 3, with a minimal client.

use std::process::Stdio;

use bytes::{Buf as _, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use hyper::Request;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tribune_testkit::wait_until_equal;

use super::{APP_TOKEN, MANAGEMENT_TOKEN, Registry, texts};

/// One connection, with its stream.
struct Client {
    requests: SendRequest<Bytes>,
    acknowledgements: SendStream<Bytes>,
    pushes: Messages,
    connection: JoinHandle<()>,
}

struct Messages {
    stream: RecvStream,
    buffer: BytesMut,
}

impl Client {
    async fn connect(registry: &Registry) -> Client {
        let socket = TcpStream::connect(registry.port(9848)).await;
        let handshake = h2::client::handshake(socket.expect("a connection")).await;
        let (mut requests, connection) = handshake.expect("a handshake");
        let connection = tokio::spawn(async { drop(connection.await) });
        let setup = frame(
            "ConnectionSetupRequest",
            &json!({ "labels": { "AppName": "shop" } }),
        );
        let (acknowledgements, pushes) =
            open(&mut requests, "/BiRequestStream/requestBiStream", setup).await;
        Client {
            requests,
            acknowledgements,
            pushes,
            connection,
        }
    }

    async fn call(&mut self, type_name: &str, request: &Value) -> Value {
        let frame = frame(type_name, request);
        let (_request, mut response) = open(&mut self.requests, "/Request/request", frame).await;
        response.next().await
    }

    async fn register(&mut self, ip: &str) {
        let request = json!({
            "type": "registerInstance", "serviceName": "orders",
            "instance": { "ip": ip, "port": 80, "instanceId": "mine" },
        });
        let response = self.call("InstanceRequest", &request).await;
        assert_eq!(response["resultCode"], 200, "{response}");
    }

    async fn next_push(&mut self) -> Value {
        let push = self.pushes.next().await;
        let acknowledgement = frame("Response", &json!({ "requestId": push["requestId"] }));
        let sent = self.acknowledgements.send_data(acknowledgement, false);
        sent.expect("an open stream");
        push
    }

    /// Skips lists until one has these addresses.
    async fn await_list(&mut self, wanted: &[&str]) {
        while texts(&self.next_push().await["serviceInfo"]["hosts"], "/ip") != wanted {}
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

impl Messages {
    /// Returns the JSON in the next message. It is the last field, and no earlier one has a brace.
    async fn next(&mut self) -> Value {
        loop {
            if let Some(mut length) = self.buffer.get(1..5)
                && let frame_bytes = 5 + length.get_u32() as usize
                && self.buffer.len() >= frame_bytes
            {
                let frame = self.buffer.split_to(frame_bytes);
                let start = frame.windows(2).position(|pair| pair == b"{\"");
                return serde_json::from_slice(&frame[start.expect("JSON")..]).expect("JSON");
            }
            let bytes = self.stream.data().await.expect("a message").expect("bytes");
            let _ = self.stream.flow_control().release_capacity(bytes.len());
            self.buffer.extend_from_slice(&bytes);
        }
    }
}

async fn open(
    requests: &mut SendRequest<Bytes>,
    path: &str,
    first: Bytes,
) -> (SendStream<Bytes>, Messages) {
    let request = Request::post(format!("http://nacos{path}")).body(());
    let opened = requests.send_request(request.expect("a request"), false);
    let (response, mut sending) = opened.expect("a stream");
    sending.send_data(first, false).expect("an open stream");
    let messages = Messages {
        stream: response.await.expect("a response").into_body(),
        buffer: BytesMut::new(),
    };
    (sending, messages)
}

fn frame(type_name: &str, body: &Value) -> Bytes {
    let header = [field(1, b"accessToken"), field(2, APP_TOKEN.as_bytes())].concat();
    let metadata = [field(3, type_name.as_bytes()), field(7, &header)].concat();
    let body = field(2, body.to_string().as_bytes());
    let message = [field(2, &metadata), field(3, &body)].concat();
    let length = u32::try_from(message.len()).expect("a short message");
    [&[0][..], &length.to_be_bytes(), &message].concat().into()
}

/// Encodes a field of protobuf that has a length. The length always takes two bytes here.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    let low = u8::try_from(value.len() % 128).expect("a remainder");
    let high = u8::try_from(value.len() / 128).expect("a short value");
    [&[number << 3 | 2, low | 0x80, high], value].concat()
}

fn run(test: impl Future<Output = ()>) {
    let runtime = Runtime::new().expect("a runtime");
    let limited = async { tokio::time::timeout(tribune_testkit::WAIT_MAX, test).await };
    runtime.block_on(limited).expect("the test ends in time");
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs more loopback addresses")]
fn an_instance_lives_as_long_as_the_connection_that_has_registered_it_last() {
    let registry = Registry::start();
    run(async {
        let mut subscriber = Client::connect(&registry).await;
        let request = json!({ "serviceName": "orders", "subscribe": true });
        let response = subscriber.call("SubscribeServiceRequest", &request).await;
        assert_eq!(response["serviceInfo"]["hosts"], json!([]));

        let mut old = Client::connect(&registry).await;
        old.register("10.0.0.1").await;
        let mut new = Client::connect(&registry).await;
        new.register("10.0.0.1").await;
        // This replaces the instance of the old connection, which is the new one's by now.
        old.register("10.0.0.2").await;
        subscriber.await_list(&["10.0.0.1", "10.0.0.2"]).await;
        drop(old);
        subscriber.await_list(&["10.0.0.1"]).await;
        drop(new);
        subscriber.await_list(&[]).await;
    });
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs more loopback addresses")]
fn a_listener_is_told_of_a_change_and_is_listed_as_outdated_until_it_has_it() {
    let registry = Registry::start();
    let key = "kv/nacos/public/G/app";
    let await_listing = |is_current: bool| {
        let wanted = json!(["shop", is_current]);
        let listing = || {
            let application = &registry.get(&format!("{key}?applied"))["Applications"][0];
            Ok(json!([application["Name"], application["Current"]]))
        };
        wait_until_equal("the application is listed", &wanted, listing).unwrap();
    };
    run(async {
        let mut client = Client::connect(&registry).await;
        let listen = |md5: &Value| {
            let entry = json!({ "tenant": "", "group": "G", "dataId": "app", "md5": md5 });
            json!({ "listen": true, "configListenContexts": [entry] })
        };
        let query = json!({ "tenant": "", "group": "G", "dataId": "app" });
        let absent = client.call("ConfigQueryRequest", &query).await;
        assert_eq!(absent["errorCode"], 300);
        let no_version = listen(&Value::Null);
        let response = client.call("ConfigBatchListenRequest", &no_version).await;
        assert_eq!(response["changedConfigs"], json!([]));

        registry.put(key, &json!(7));
        assert_eq!(client.next_push().await["tenant"], "");
        await_listing(false);
        let config = client.call("ConfigQueryRequest", &query).await;
        assert_eq!(config["content"], "7");
        assert_eq!(client.next_push().await["dataId"], "app", "a reminder");
        let current = listen(&config["md5"]);
        let response = client.call("ConfigBatchListenRequest", &current).await;
        assert_eq!(response["changedConfigs"], json!([]));
        await_listing(true);
        let output = registry
            .command(&["kv", "applied", "nacos/"])
            .stdout(Stdio::piped())
            .output();
        let table = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(
            table.contains("shop") && table.contains("current"),
            "{table}"
        );

        let refusal = client.call("LockOperationRequest", &json!({})).await;
        let message = "Tribune does not support LockOperationRequest";
        assert_eq!(refusal["message"], message);
    });
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs more loopback addresses")]
fn a_client_can_deregister_what_its_earlier_connection_has_registered() {
    let registry = Registry::start();
    run(async {
        let mut old = Client::connect(&registry).await;
        old.register("10.0.0.1").await;
        let request = json!({
            "type": "deregisterInstance", "serviceName": "orders",
            "instance": { "ip": "10.0.0.1", "port": 80 },
        });
        let mut new = Client::connect(&registry).await;
        let query = json!({ "serviceName": "orders" });
        let list = new.call("ServiceQueryRequest", &query).await;
        assert_eq!(list["serviceInfo"]["hosts"][0]["instanceId"], "mine");
        assert_eq!(
            new.call("InstanceRequest", &request).await["resultCode"],
            200
        );
        assert_eq!(registry.passing("orders"), [""; 0]);
    });
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs more loopback addresses")]
fn one_bad_entry_does_not_stop_the_other_listeners() {
    let registry = Registry::start();
    registry.put("kv/nacos/public/G/app", &json!(7));
    run(async {
        let mut client = Client::connect(&registry).await;
        let entries = [("", "a/b"), ("prod", "denied"), ("", "app")]
            .map(|(tenant, data_id)| json!({ "tenant": tenant, "group": "G", "dataId": data_id }));
        let request = json!({ "listen": true, "configListenContexts": entries });
        let response = client.call("ConfigBatchListenRequest", &request).await;
        assert_eq!(texts(&response["changedConfigs"], "/dataId"), ["app"]);

        let request = json!({ "serviceName": "a", "subscribe": true, "clusters": "x".repeat(600) });
        let response = client.call("SubscribeServiceRequest", &request).await;
        assert_eq!(response["errorCode"], 400);
    });
    wait_until_equal("the denial is in the audit log", &true, || {
        Ok(registry.audit_log().contains("nacos/prod/G/denied"))
    })
    .unwrap();
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs more loopback addresses")]
fn a_subscriber_whose_token_is_deleted_is_disconnected() {
    let registry = Registry::start();
    run(async {
        let mut client = Client::connect(&registry).await;
        let request = json!({ "serviceName": "orders", "subscribe": true });
        client.call("SubscribeServiceRequest", &request).await;
        client.await_list(&[]).await;
        let token = registry.send(APP_TOKEN, "GET", "acl/token/self", &json!({}));
        let token: Value = serde_json::from_str(&token.text()).unwrap();
        let route = format!("acl/token/{}", token["AccessorID"].as_str().unwrap());
        registry.send(MANAGEMENT_TOKEN, "DELETE", &route, &json!({}));
        while let Some(Ok(_)) = client.pushes.stream.data().await {}
    });
    wait_until_equal("the denial is in the audit log", &true, || {
        Ok(registry.audit_log().contains("Nacos.FollowService"))
    })
    .unwrap();
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs more loopback addresses")]
fn a_call_on_a_connection_without_a_stream_makes_the_client_connect_again() {
    let registry = Registry::start();
    run(async {
        let socket = TcpStream::connect(registry.port(9848)).await.unwrap();
        let (mut requests, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let check = frame("HealthCheckRequest", &json!({}));
        let (_request, mut response) = open(&mut requests, "/Request/request", check).await;
        assert_eq!(response.next().await["errorCode"], 301);
    });
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs more loopback addresses")]
fn a_client_that_leaves_an_overloaded_agent_keeps_its_instance() {
    let limits = r#"limits { request_limits { mode = "enforcing", write_rate = 5 } }"#;
    let registry = Registry::with_config(limits);
    run(async {
        let mut subscriber = Client::connect(&registry).await;
        let request = json!({ "serviceName": "orders", "subscribe": true });
        subscriber.call("SubscribeServiceRequest", &request).await;
        let mut ending = Client::connect(&registry).await;
        ending.register("10.0.0.1").await;
        let mut moving = Client::connect(&registry).await;
        moving.register("10.0.0.2").await;
        subscriber.await_list(&["10.0.0.1", "10.0.0.2"]).await;

        let publication = json!({ "group": "G", "dataId": "app", "content": "a" });
        while moving.call("ConfigPublishRequest", &publication).await["resultCode"] == 200 {}
        drop(moving);
        drop(ending);
        subscriber.await_list(&["10.0.0.2"]).await;
        assert_eq!(registry.passing("orders"), ["10.0.0.2"]);
    });
}
