//! Tests of the methods of the catalog and of health.

use serde_json::{Value, json};
use tribune_operations::catalog::agent_registration;

use crate::server::{ROOT_TOKEN, TestServer};

async fn register(server: &TestServer, node: &str, service: &Value, status: &str) {
    let check = json!({"CheckID": "check", "ServiceID": service["ID"], "Status": status});
    let request = json!({
        "Node": node, "Address": "127.0.0.7", "Service": service, "Check": check,
        "Token": ROOT_TOKEN
    });
    server.call("Catalog.Register", &request).await.unwrap();
}

fn node_names(reply: &Value) -> Vec<&str> {
    let instances = reply["Nodes"].as_array().into_iter().flatten();
    instances
        .map(|instance| instance["Node"]["Node"].as_str().unwrap())
        .collect()
}

#[tokio::test]
async fn an_agent_gets_its_proxy_back_as_it_sent_it() {
    let server = TestServer::start("").await;
    let upstream =
        json!({"DestinationName": "db", "LocalBindPort": 9, "Config": {"limits": [5.0]}});
    let proxy = json!({"DestinationServiceName": "web", "Config": {}, "Upstreams": [upstream]});
    let sent = json!({
        "Kind": "connect-proxy", "ID": "proxy", "Service": "proxy", "Port": 1, "Tags": null,
        "Meta": {}, "TaggedAddresses": {}, "Proxy": proxy
    });
    register(&server, "a", &sent, "passing").await;

    let reply = server
        .call("Catalog.NodeServiceList", &json!({"Node": "a"}))
        .await
        .unwrap();
    let found = &reply["NodeServices"]["Services"][0];
    for path in [
        "/Tags",
        "/Meta",
        "/TaggedAddresses",
        "/Proxy/Config",
        "/Proxy/Upstreams/0/Config",
    ] {
        assert_eq!(found.pointer(path), sent.pointer(path), "{path}");
    }

    let of_new_agent = json!({"Node": "a", "PeerName": ""});
    let reply = server
        .call("Catalog.NodeServiceList", &of_new_agent)
        .await
        .unwrap();
    let addresses = &reply["NodeServices"]["Services"][0]["TaggedAddresses"];
    assert_eq!(addresses["consul-virtual"]["Address"], "240.0.0.1");
}

#[tokio::test]
async fn instances_are_selected_by_health_tags_and_peer() {
    let server = TestServer::start("").await;
    for (node, status) in [("a", "passing"), ("b", "warning"), ("c", "critical")] {
        register(
            &server,
            node,
            &json!({"ID": "web", "Service": "web", "Tags": [node]}),
            status,
        )
        .await;
    }
    for (mut request, expected) in [
        (json!({"ServiceTags": [""]}), &["a", "b", "c"][..]),
        (json!({"HealthFilterType": 1}), &["a", "b"]),
        (json!({"HealthFilterType": 2}), &["a"]),
        (json!({"TagFilter": true, "ServiceTags": ["b"]}), &["b"]),
        (json!({"TagFilter": true, "ServiceTag": "c"}), &["c"]),
        (json!({"Filter": "Node.Node != a"}), &["b", "c"]),
        (json!({"NodeMetaFilters": {"rack": "1"}}), &[]),
        (json!({"PeerName": "other"}), &[]),
    ] {
        request["ServiceName"] = "web".into();
        let reply = server.call("Health.ServiceNodes", &request).await.unwrap();
        assert_eq!(node_names(&reply), expected, "{request}");
    }
}

#[tokio::test]
async fn a_reply_that_one_token_got_is_not_shared_with_another() {
    let server = TestServer::with_acl().await;
    register(
        &server,
        "a",
        &json!({"ID": "web", "Service": "web"}),
        "passing",
    )
    .await;
    for (token, expected) in [(ROOT_TOKEN, &["a"][..]), ("", &[]), (ROOT_TOKEN, &["a"])] {
        let request = json!({"ServiceName": "web", "Token": token});
        let reply = server.call("Health.ServiceNodes", &request).await.unwrap();
        assert_eq!(node_names(&reply), expected);
    }
    for (method, request) in [
        (
            "Catalog.Register",
            json!({"Node": "a", "Address": "127.0.0.8"}),
        ),
        ("Catalog.Deregister", json!({"Node": "a"})),
        (
            "Health.ServiceNodes",
            json!({"ServiceName": "web", "Connect": true, "PeerName": ""}),
        ),
    ] {
        let error = server.call(method, &request).await.unwrap_err();
        assert!(
            error.to_string().starts_with("Permission denied"),
            "{method}: {error}"
        );
    }
}

#[tokio::test]
async fn gateways_get_the_names_of_services() {
    let server = TestServer::with_acl().await;
    register(
        &server,
        "a",
        &json!({"ID": "web", "Service": "web"}),
        "passing",
    )
    .await;
    let names = async |token| {
        let reply = server
            .call("Catalog.ServiceList", &json!({"Token": token}))
            .await;
        reply.unwrap()["Services"].take()
    };
    assert!(
        names(ROOT_TOKEN)
            .await
            .as_array()
            .unwrap()
            .contains(&json!({"Name": "web"}))
    );
    assert_eq!(names("").await, Value::Null);
}

#[test]
fn an_agents_own_service_needs_a_valid_address_and_valid_metadata() {
    for (mut service, expected) in [
        (json!({"Address": "0.0.0.0"}), "Invalid service address"),
        (json!({"Meta": {"a b": "1"}}), "invalid characters"),
        (json!({"Meta": {"consul-x": "1"}}), "reserved"),
        (json!({"Meta": {"a": "v".repeat(5000)}}), "too long"),
        (
            json!({"Kind": "mesh-gateway", "Meta": {"consul-wan-federation": "1"}}),
            "accepted",
        ),
    ] {
        service["Service"] = "web".into();
        let sent = json!({"Node": "a", "Address": "127.0.0.7", "Service": service});
        let result = agent_registration(serde_json::from_value(sent).unwrap(), "dc1");
        let text = result.map_or_else(|error| error.to_string(), |_| "accepted".to_owned());
        assert!(text.contains(expected), "{text:.200}");
    }
}
