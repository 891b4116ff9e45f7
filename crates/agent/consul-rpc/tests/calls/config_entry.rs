//! Entries, and the defaults that are made of them.

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};
use tribune_consul_wire::msgpack;

use crate::server::{Packed, TestServer, to_json};

fn write_of(kind: &str, op: &str, entry: &impl Serialize) -> Packed {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Request<'a, T> {
        op: &'a str,
        entry: T,
    }
    let mut packed = Packed::default();
    packed.push(kind).unwrap();
    packed.push(&Request { op, entry }).unwrap();
    packed
}

/// The values in the string of a reply.
async fn read(server: &TestServer, method: &str, arguments: Value) -> Vec<Value> {
    let reply = server.call_encoded(method, &arguments).await.unwrap();
    let packed: Bytes = msgpack::decode(&reply).unwrap();
    let mut rest = &packed[..];
    std::iter::from_fn(|| (!rest.is_empty()).then(|| to_json(&mut rest))).collect()
}

#[tokio::test]
async fn an_entry_is_written_read_listed_and_deleted() {
    let server = TestServer::start("").await;
    let kind = "service-resolver";
    let entry = json!({ "Name": "db", "ConnectTimeout": 3_000_000_000_u64, "Redirect": null });
    let apply = async |op| {
        server
            .call("ConfigEntry.Apply", &write_of(kind, op, &entry))
            .await
    };
    assert_eq!(apply("upsert-cas").await, Ok(json!(true)));
    assert_eq!(apply("upsert-cas").await, Ok(json!(false)));
    assert_eq!(
        server.http("GET /v1/config/service-resolver/db", "").await["ConnectTimeout"],
        "3s"
    );

    let names = json!({ "Kind": kind, "Name": "db" });
    let found = read(&server, "ConfigEntry.Get", names.clone()).await;
    assert_eq!(
        (&found[0], &found[1]["ConnectTimeout"]),
        (&json!(kind), &entry["ConnectTimeout"])
    );
    assert_eq!(found[1]["ModifyIndex"], found[2]["Index"]);
    let listed = read(&server, "ConfigEntry.List", names.clone()).await;
    assert_eq!(listed[..2], [json!(1), json!(kind)]);
    assert_eq!(listed[2]["Entries"], json!([found[1]]));

    let outdated = write_of(
        kind,
        "delete-cas",
        &json!({ "Name": "db", "ModifyIndex": 1 }),
    );
    assert_eq!(
        server.call("ConfigEntry.Delete", &outdated).await,
        Ok(json!({ "Deleted": false }))
    );
    server
        .call(
            "ConfigEntry.Delete",
            &write_of(kind, "", &json!({ "Name": "db" })),
        )
        .await
        .unwrap();
    let missing = read(&server, "ConfigEntry.Get", names).await;
    assert_eq!((missing.len(), &missing[0]), (2, &json!("")));
}

#[tokio::test]
async fn the_defaults_of_a_service_override_the_global_ones() {
    let server = TestServer::start("").await;
    let config = json!({ "protocol": "http", "n": 5 });
    let mut global = Packed::default();
    global
        .push(&json!({ "Config": config, "MeshGateway": { "Mode": "local" } }))
        .unwrap();
    let own = json!({ "Name": "web", "Protocol": "grpc" });
    for write in [
        write_of("proxy-defaults", "", &global),
        write_of("service-defaults", "", &own),
    ] {
        server.call("ConfigEntry.Apply", &write).await.unwrap();
    }
    let arguments = json!({ "Name": "web", "UpstreamIDs": [{ "ID": "db" }], "Upstreams": null });
    let resolved = read(&server, "ConfigEntry.ResolveServiceConfig", arguments)
        .await
        .remove(0);
    assert_eq!(
        resolved["ProxyConfig"],
        json!({ "protocol": "grpc", "n": 5.0 })
    );
    assert_eq!(resolved["MeshGateway"]["Mode"], "local");
    let of_db = json!({ "Upstream": { "ID": "db" }, "Config": { "protocol": "http" } });
    assert_eq!(resolved["UpstreamIDConfigs"], json!([of_db]));
}

#[tokio::test]
async fn every_read_and_write_of_a_service_needs_a_token() {
    let server = TestServer::with_acl().await;
    let entry = json!({ "Kind": "service-defaults", "Name": "web", "ServiceName": "web" });
    server
        .http(
            "PUT /v1/config",
            r#"{"Kind": "service-defaults", "Name": "web"}"#,
        )
        .await;
    assert_eq!(read(&server, "ConfigEntry.List", entry.clone()).await[0], 0);
    let mut errors = Vec::new();
    for method in [
        "ConfigEntry.Get",
        "ConfigEntry.ResolveServiceConfig",
        "DiscoveryChain.Get",
        "Catalog.GatewayServices",
        "Internal.GatewayServiceDump",
        "ConnectCA.ConfigurationGet",
    ] {
        errors.push((method, server.call(method, &entry).await.unwrap_err()));
    }
    for method in ["ConfigEntry.Apply", "ConfigEntry.Delete"] {
        let write = write_of("service-defaults", "", &entry);
        errors.push((method, server.call(method, &write).await.unwrap_err()));
    }
    for (method, error) in errors {
        assert!(
            error.to_string().contains("Permission denied"),
            "{method}: {error}"
        );
    }
}
