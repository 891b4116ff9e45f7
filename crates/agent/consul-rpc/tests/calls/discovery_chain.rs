//! Discovery chains, with the overrides of an agent.

use serde_json::json;

use crate::server::TestServer;

/// Source: the hashes of Consul 1.8.7 for the same entry and calls.
#[tokio::test]
async fn only_an_override_that_changes_the_chain_is_in_its_hash() {
    let server = TestServer::start("").await;
    let defaults = r#"{"Kind":"proxy-defaults","Name":"global","MeshGateway":{"Mode":"local"}}"#;
    server.http("PUT /v1/config", defaults).await;
    for (datacenter, mode, timeout_s, protocol, expected) in [
        ("dc1", "remote", 0_u64, "", ""),
        ("dc1", "", 5, "", ""),
        ("dc1", "local", 3, "", "db31938f"),
        ("dc1", "", 0, "http", "1a47f6e1"),
        ("dc2", "local", 0, "", ""),
        ("dc2", "remote", 0, "", "dd412229"),
    ] {
        let arguments = json!({
            "Name": "db", "EvaluateInDatacenter": datacenter, "OverrideProtocol": protocol,
            "OverrideMeshGateway": { "Mode": mode },
            "OverrideConnectTimeout": timeout_s * 1_000_000_000,
        });
        let reply = server.call("DiscoveryChain.Get", &arguments).await.unwrap();
        let hash = reply["Chain"]["CustomizationHash"]
            .as_str()
            .unwrap_or_default();
        assert_eq!(hash, expected, "{arguments}");
    }
}

#[tokio::test]
async fn only_other_datacenters_are_behind_a_gateway() {
    let server = TestServer::start("").await;
    let targets = json!([{ "Datacenter": "dc2" }, { "Peer": "east" }]);
    for entry in [
        json!({ "Kind": "service-defaults", "Name": "db", "Protocol": "http" }),
        json!({ "Kind": "service-resolver", "Name": "db", "ConnectTimeout": "3s",
                "Failover": { "*": { "Targets": targets } } }),
    ] {
        server.http("PUT /v1/config", &entry.to_string()).await;
    }
    let arguments = json!({
        "Name": "db", "OverrideProtocol": "http", "OverrideMeshGateway": { "Mode": "remote" },
    });
    let chain = server.call("DiscoveryChain.Get", &arguments).await.unwrap()["Chain"].take();
    // Consul 1.8.7 returns this hash for the same call.
    assert_eq!(chain["CustomizationHash"], "dd412229");
    let start = &chain["Nodes"][chain["StartNode"].as_str().unwrap()];
    assert_eq!(start["Resolver"]["ConnectTimeout"], 3_000_000_000_u64);
    let target = |place: &str| &chain["Targets"][format!("db.default.default.{place}")];
    assert_ne!(target("dc1")["MeshGateway"]["Mode"], "remote");
    assert_eq!(target("dc2")["MeshGateway"]["Mode"], "remote");
    assert_eq!(
        target("external.east")["Subset"]["Filter"],
        r#"Service.ID == """#
    );
}
