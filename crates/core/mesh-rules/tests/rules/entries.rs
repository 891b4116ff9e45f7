//! Entries for tests, written as a client would.

use serde_json::{Value, json};
use tribune_mesh_model::EntryTables;
use tribune_mesh_rules::write::{EntryWrite, WriteError, plan};
use tribune_state::{Permissions, Secret};

pub fn write(entries: &mut EntryTables, sent: &Value) -> Result<(), WriteError> {
    let write = EntryWrite::Put {
        json: Secret::new(sent.to_string()),
        cas: None,
    };
    for row in plan(entries, &Permissions::All, "dc1", &write)?
        .unwrap()
        .put
    {
        entries.put(row);
    }
    Ok(())
}

/// These entries, in a mesh whose services speak HTTP.
pub fn with_http(all: &[Value]) -> EntryTables {
    let mut entries = EntryTables::default();
    let defaults = json!({ "Kind": "proxy-defaults", "Config": { "Protocol": "http" } });
    for sent in [&defaults].into_iter().chain(all) {
        write(&mut entries, sent).unwrap();
    }
    entries
}

pub fn intentions(destination: &str, sources: Value) -> Value {
    json!({ "Kind": "service-intentions", "Name": destination, "Sources": sources })
}
