//! Intentions, as an agent writes and matches them.

use serde_json::{Value, json};
use tribune_archive::Row;
use tribune_mesh_model::entry::Entry;

use crate::restores::restore;
use crate::server::{ROOT_TOKEN, TestServer};

fn match_of(side: &str, names: &[&str], token: &str) -> Value {
    let entries: Vec<_> = names.iter().map(|name| json!({ "Name": name })).collect();
    json!({ "Match": { "Type": side, "Entries": entries }, "Check": null, "Token": token })
}

/// Each list as the sources and actions of its intentions.
async fn matched(server: &TestServer, arguments: &Value) -> Value {
    let reply = server.call("Intention.Match", arguments).await.unwrap();
    let summary = |row: &Value| json!([row["SourceName"], row["Action"]]);
    let of_list = |list: &Value| list.as_array().into_iter().flatten().map(summary).collect();
    Value::Array(
        reply["Matches"]
            .as_array()
            .unwrap()
            .iter()
            .map(of_list)
            .collect(),
    )
}

#[tokio::test]
async fn an_intention_is_written_by_its_id_and_needs_a_token() {
    let server = TestServer::with_acl().await;
    let write = |op: &str, id: &Value, action: &str, token: &str| {
        let row = json!({ "ID": id, "SourceName": "a", "DestinationName": "db", "Action": action });
        json!({ "Op": op, "Intention": row, "Token": token })
    };
    let to_db = match_of("destination", &["db"], ROOT_TOKEN);
    let created = write("create", &json!(""), "allow", ROOT_TOKEN);
    let id = server.call("Intention.Apply", &created).await.unwrap();
    assert_eq!(matched(&server, &to_db).await, json!([[["a", "allow"]]]));
    for (method, arguments) in [
        ("Intention.Apply", write("update", &id, "deny", "")),
        ("Intention.Match", match_of("destination", &["db"], "")),
    ] {
        let error = server
            .call(method, &arguments)
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("Permission denied"), "{method}: {error}");
    }
    server
        .call("Intention.Apply", &write("update", &id, "deny", ROOT_TOKEN))
        .await
        .unwrap();
    let by_id = json!({ "IntentionID": id, "Token": ROOT_TOKEN });
    let found = server.call("Intention.Get", &by_id).await.unwrap();
    assert_eq!(found["Intentions"][0]["Action"], "deny");
    server
        .call("Intention.Apply", &write("delete", &id, "", ROOT_TOKEN))
        .await
        .unwrap();
    let error = server.call("Intention.Get", &by_id).await.unwrap_err();
    assert_eq!(error.to_string(), "Intention not found");
}

#[tokio::test]
async fn a_match_allows_nothing_that_an_old_agent_cannot_check() {
    let server = TestServer::start("").await;
    let sources = json!([
        { "Name": "*", "Action": "deny" },
        { "Name": "far", "Action": "allow", "Peer": "east" },
        { "Name": "api", "Permissions": [{ "Action": "allow", "HTTP": { "PathExact": "/a" } }] },
        { "Name": "web", "Action": "allow" },
    ]);
    for entry in [
        json!({ "Kind": "service-defaults", "Name": "db", "Protocol": "http" }),
        json!({ "Kind": "service-intentions", "Name": "db", "Sources": sources }),
    ] {
        server.http("PUT /v1/config", &entry.to_string()).await;
    }
    let to_db = json!([["api", ""], ["web", "allow"], ["*", "deny"]]);
    assert_eq!(
        matched(&server, &match_of("destination", &["db"], "")).await,
        json!([to_db])
    );
    let both = match_of("destination", &["other", "db"], "");
    assert_eq!(matched(&server, &both).await, json!([[], to_db]));
    let from_far = match_of("source", &["far"], "");
    assert_eq!(matched(&server, &from_far).await, json!([[["*", "deny"]]]));
}

#[tokio::test]
async fn restored_defaults_that_an_agent_would_not_enforce_deny_all_callers() {
    let server = TestServer::start("").await;
    let extensions = json!([{ "Name": "builtin/ext-authz" }]);
    let allowed = json!([["web", "allow"]]);
    let denied = json!([["*", "deny"]]);
    let kind = "service-defaults";
    let of_db = |field: &str, value: &Value| json!({ "Kind": kind, "Name": "db", field: value });
    let global = |field: &str, value: &Value| json!({ "Kind": "proxy-defaults", field: value });
    for (defaults, expected) in [
        (
            of_db("EnvoyExtensions", &extensions),
            json!([denied, allowed]),
        ),
        (
            of_db(
                "RateLimits",
                &json!({ "InstanceLevel": { "RequestsPerSecond": 1 } }),
            ),
            json!([denied, allowed]),
        ),
        (
            global("EnvoyExtensions", &extensions),
            json!([denied, denied]),
        ),
        (
            global("Config", &json!({ "envoy_public_listener_json": "{}" })),
            json!([allowed, allowed]),
        ),
    ] {
        let sources = json!([{ "Name": "web", "Action": "allow" }]);
        let intentions = json!({ "Kind": "service-intentions", "Name": "*", "Sources": sources });
        let row = |entry: &Value| Row::Entry(Entry::decode(entry).unwrap().to_row().into());
        let (status, text) = restore(&server, "", &[row(&defaults), row(&intentions)]).await;
        assert!(status.is_success(), "{text}");
        let both = match_of("destination", &["db", "other"], "");
        assert_eq!(matched(&server, &both).await, expected, "{defaults}");
    }
}
