//! What agents after Consul 1.8 ask for according to Consul's documentation, where no recording
//! shows it.

use bytes::Bytes;
use serde_json::json;
use tribune_consul_wire::msgpack;

use crate::server::{TestServer, to_json};

#[tokio::test]
async fn a_proxy_can_watch_the_kinds_of_entry_that_came_later() {
    let server = TestServer::start("").await;
    for kind in [
        "service-intentions",
        "mesh",
        "exported-services",
        "jwt-provider",
    ] {
        let arguments = json!({"Kind": kind, "Name": "absent"});
        for (method, nothing) in [
            ("ConfigEntry.Get", json!("")),
            ("ConfigEntry.List", json!(0)),
        ] {
            let reply = server.call_encoded(method, &arguments).await.unwrap();
            let packed: Bytes = msgpack::decode(&reply).unwrap();
            assert_eq!(to_json(&mut &packed[..]), nothing, "{method} {kind}");
        }
    }
}

#[tokio::test]
async fn a_service_keeps_its_locality_and_its_named_ports() {
    let server = TestServer::start("").await;
    let service = json!({
        "ID": "web", "Service": "web", "Locality": {"Region": "eu", "Zone": "eu-1"},
        "Ports": [
            {"Name": "http", "Port": 80, "Default": true},
            {"Name": "admin", "Port": 81, "Default": false},
        ],
    });
    let registration = json!({"Node": "a", "Address": "2001:db8::1", "Service": service});
    server
        .call("Catalog.Register", &registration)
        .await
        .unwrap();
    let request = json!({"ServiceName": "web", "PeerName": ""});
    let reply = server.call("Health.ServiceNodes", &request).await.unwrap();
    let instance = &reply["Nodes"][0];
    assert_eq!(instance["Node"]["Address"], registration["Address"]);
    for field in ["Locality", "Ports"] {
        assert_eq!(instance["Service"][field], service[field]);
    }
}

#[tokio::test]
async fn a_sidecar_gets_the_http_permissions_of_an_intention() {
    let server = TestServer::start("").await;
    let permissions = json!([{"Action": "allow", "HTTP": {"PathPrefix": "/public"}}]);
    let sources = json!([{"Name": "web", "Permissions": permissions}]);
    for entry in [
        json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"}),
        json!({"Kind": "service-intentions", "Name": "db", "Sources": sources}),
    ] {
        server.http("PUT /v1/config", &entry.to_string()).await;
    }
    let request = json!({"Match": {"Type": "destination", "Entries": [{"Name": "db"}]}});
    let reply = server.call("Intention.Match", &request).await.unwrap();
    let permission = &reply["Matches"][0][0]["Permissions"][0];
    assert_eq!(permission["Action"], "allow");
    assert_eq!(permission["HTTP"]["PathPrefix"], "/public");
}

#[tokio::test]
async fn sameness_groups_and_sessions_in_transactions_are_refused() {
    let server = TestServer::start("").await;
    for (method, arguments, expected) in [
        (
            "Health.ServiceNodes",
            json!({"ServiceName": "web", "SamenessGroup": "all"}),
            "sameness groups are not supported",
        ),
        (
            "Txn.Apply",
            json!({"Ops": [{"Session": {"Verb": "delete"}}]}),
            "cannot change sessions",
        ),
    ] {
        let error = server.call(method, &arguments).await.unwrap_err();
        let text = error.to_string().to_lowercase();
        assert!(text.contains(expected), "{method}: {text}");
    }
}

#[tokio::test]
async fn the_first_token_can_have_a_given_secret() {
    let server = TestServer::start("acl { enabled = true }").await;
    let secret = "0b7c3f52-91d4-4e0a-8a66-5d2c1e9f7b30";
    let arguments = json!({"BootstrapSecret": secret});
    let token = server.call("ACL.BootstrapTokens", &arguments).await;
    assert_eq!(token.unwrap()["SecretID"], secret);
}
