//! The data that the demo writes to its agent, so that every page of the web UI has something to
//! show.

use serde_json::json;
use tribune_api::session::SessionCreate;
use tribune_client::{Client, Error, raw};
use tribune_mesh_model::codec::encode;

use super::instance::Fleet;
use super::mesh;

/// The prefix of all keys that the demo writes.
pub(super) const KEY_PREFIX: &str = "demo/";
/// The name of the prepared query that selects the instances of `api` other than its canary.
pub(super) const QUERY_NAME: &str = "stable-api";

/// Writes the mesh's configuration, the demo's service instances, a prepared query and some keys.
pub(super) async fn write(client: &Client, fleet: &Fleet) -> Result<(), Error> {
    for entry in mesh::entries() {
        client
            .put("/v1/config", encode(entry.as_field()).to_string())
            .await?;
    }
    for instance in &fleet.instances {
        client
            .put(
                "/v1/agent/service/register",
                instance.registration().to_string(),
            )
            .await?;
    }
    let query = json!({ "Name": QUERY_NAME, "Service": { "Service": "api", "Tags": ["!canary"] } });
    raw::send(client, "POST", "/v1/query", "", &query).await?;
    acquire_leader_lock(client).await?;
    write_key_history(client).await
}

/// Creates a session that holds a lock, as if `api` had elected a leader.
async fn acquire_leader_lock(client: &Client) -> Result<(), Error> {
    let definition = SessionCreate {
        name: "the leader of api".into(),
        ..SessionCreate::default()
    };
    let session = client.session().create(&definition).await?;
    let lock = client
        .kv()
        .acquire(format!("{KEY_PREFIX}api/leader"), "api-1", &session);
    lock.option("reason", "elected").await?;
    Ok(())
}

async fn write_key_history(client: &Client) -> Result<(), Error> {
    for Change { key, value, reason } in CHANGES {
        client
            .kv()
            .put(format!("{KEY_PREFIX}{key}"), value)
            .option("reason", reason)
            .await?;
    }
    Ok(())
}

struct Change {
    key: &'static str,
    value: &'static str,
    reason: &'static str,
}

/// The KV writes that the demo makes, in order. Some keys are written more than once, so that the
/// web UI has a history of changes to show.
const CHANGES: [Change; 5] = [
    Change {
        key: "web/greeting",
        value: "Hello",
        reason: "first release",
    },
    Change {
        key: "api/timeout",
        value: "5s",
        reason: "first release",
    },
    Change {
        key: "api/features.json",
        value: r#"{"search": true}"#,
        reason: "first release",
    },
    Change {
        key: "web/greeting",
        value: "Hello, world",
        reason: "greet everybody",
    },
    Change {
        key: "api/timeout",
        value: "2s",
        reason: "give up sooner when flaky is down",
    },
];
