//! Tests of the methods for keys, also in transactions.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tribune_consul_wire::msgpack;

use crate::server::{ROOT_TOKEN, TestServer};

fn set(key: &str, value: &str) -> Value {
    json!({"Op": "set", "DirEnt": {"Key": key, "Value": value}, "Token": ROOT_TOKEN})
}

#[tokio::test]
async fn keys_and_values_need_not_be_text() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Entry {
        key: Bytes,
        value: Bytes,
    }
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Request {
        op: &'static str,
        dir_ent: Entry,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Found {
        entries: Vec<Entry>,
    }
    let server = TestServer::start("").await;
    let key = Bytes::from_static(b"a\xff");
    let value = Bytes::from_static(b"\x00\xfe");
    let dir_ent = Entry {
        key: key.clone(),
        value: value.clone(),
    };
    server
        .call("KVS.Apply", &Request { op: "set", dir_ent })
        .await
        .unwrap();
    let reply = server
        .call_encoded("KVS.Get", &BTreeMap::from([("Key", &key)]))
        .await
        .unwrap();
    let found: Found = msgpack::decode(&reply).unwrap();
    assert_eq!(
        (&found.entries[0].key, &found.entries[0].value),
        (&key, &value)
    );
}

#[tokio::test]
async fn the_history_has_the_address_of_the_agent() {
    let server = TestServer::start("").await;
    server.call("KVS.Apply", &set("a", "1")).await.unwrap();
    let history = server.http("GET /v1/kv/a?history", "").await;
    assert!(history.to_string().contains("127.0.0.4"), "{history}");
}

#[tokio::test]
async fn a_blocking_read_returns_the_next_change() {
    let server = TestServer::start("").await;
    let absent = server.call("KVS.Get", &json!({"Key": "a"})).await.unwrap();
    assert_eq!(absent["Entries"], Value::Null);
    let watch = json!({"Key": "a", "MinQueryIndex": absent["Index"]});
    let write = set("a", "1");
    let (changed, written) = tokio::join!(
        server.call("KVS.Get", &watch),
        server.call("KVS.Apply", &write)
    );
    let changed = written.and(changed).unwrap();
    assert_eq!(changed["Entries"][0]["Value"], "1");
    assert!(changed["Index"].as_u64() > absent["Index"].as_u64());
}

#[tokio::test]
async fn invalid_and_denied_requests_write_nothing() {
    let server = TestServer::with_acl().await;
    let long = "x".repeat(server.api.config.limits.kv_value_bytes_max + 1);
    let txn = |ops: Vec<Value>| json!({"Ops": ops, "Token": ROOT_TOKEN});
    let op = |value: &str| json!({"KV": {"Verb": "set", "DirEnt": {"Key": "a", "Value": value}}});
    for (method, request, expected) in [
        ("KVS.Apply", set("", "1"), "Must provide key"),
        ("KVS.Apply", set("a", &long), "too large"),
        ("KVS.Apply", set("a/../b", "1"), "disable_kv_key_validation"),
        (
            "KVS.Apply",
            json!({"Op": "get", "DirEnt": {"Key": "a"}}),
            "unknown KV operation",
        ),
        (
            "KVS.Apply",
            json!({"Op": "set", "DirEnt": {"Key": "a"}}),
            "Permission denied",
        ),
        ("KVS.Get", json!({"Key": "a"}), "Permission denied"),
        ("Txn.Apply", txn(vec![op(&long)]), "too large"),
        ("Txn.Apply", txn(vec![op("1"); 129]), "too many operations"),
        (
            "Txn.Apply",
            txn(vec![op("1"), json!({"Session": {}})]),
            "cannot change sessions",
        ),
        ("Txn.Read", txn(vec![op("1")]), "read-only"),
        (
            "Internal.EventFire",
            json!({"Name": "deploy"}),
            "Permission denied",
        ),
    ] {
        let error = server.call(method, &request).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{method}: {error}");
    }
    let keys = server
        .call("KVS.ListKeys", &json!({"Token": ROOT_TOKEN}))
        .await
        .unwrap();
    assert_eq!(keys["Keys"], Value::Null);
}
