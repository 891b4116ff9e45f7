//! Exported services in the format of Consul's experimental resource API. Each resource is stored
//! as a configuration entry of a kind that is hidden from lists.
//!
//! Source: the requests of the Go client 1.35.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_mesh_model::codec::Opaque;
use tribune_mesh_model::entry::{Entry, ExportResource, OpaqueMap, StringMap, read_row};
use tribune_mesh_model::kind;
use tribune_mesh_rules::warnings;
use tribune_mesh_rules::write::EntryWrite;
use tribune_state::config_entry::EntryQuery;

use super::config::warn;
use super::{Entries, reply, sent, write};

/// The body of a request that writes a list of exported services through Consul's resource API.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ResourceWrite {
    data: OpaqueMap,
    metadata: StringMap,
    owner: Opaque,
}

/// Reads, writes or deletes a list of exported services, which Consul's resource API calls a
/// resource. A write responds with the stored resource. With the parameter `version`, a write or a
/// deletion happens only if the resource still has that version.
pub async fn exported_services(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let kind = kind::EXPORT_RESOURCE.to_owned();
    let name = call.rest_or("Missing resource name")?;
    let version = call.params.find("version").filter(|text| !text.is_empty());
    let cas = version
        .map(str::parse)
        .transpose()
        .map_err(|_| HttpError::bad("the version is not a number"))?;

    let mut warnings = Vec::new();
    let change = match call.method {
        Method::GET => None,
        Method::DELETE => Some(EntryWrite::Delete {
            kind: kind.clone(),
            name: name.clone(),
            cas,
        }),
        _ => {
            let ResourceWrite {
                data,
                metadata,
                owner,
            } = sent(&mut call).await?;
            let name = name.clone();
            let entry = Entry::from(ExportResource {
                name,
                data,
                metadata,
                owner,
                ..ExportResource::default()
            });
            warnings = warnings::of_entry(&entry);
            Some(EntryWrite::Put {
                json: entry.to_row().json,
                cas,
            })
        }
    };
    if let Some(change) = change {
        let is_written = write(&api, &call, change).await?;
        if !is_written {
            return Err(HttpError::new(
                StatusCode::CONFLICT,
                "the resource has another version",
            ));
        }
    }
    if call.method == Method::DELETE {
        return Ok(reply(&api, &call, &json!({})));
    }

    let found = Entries::read(&api, &call, EntryQuery::Get { kind, name }).await?;
    let row = found
        .rows
        .first()
        .cloned()
        .ok_or_else(|| HttpError::new(StatusCode::NOT_FOUND, "resource not found"))?;
    let stored: ExportResource = read_row(&row);
    // An empty map appears as `null`.
    let answer = json!({
        "id": {
            "name": row.name,
            "type": { "group": "multicluster", "groupVersion": "v2", "kind": "ExportedServices" },
            "tenancy": { "partition": "default", "namespace": "default" },
        },
        "version": row.modify_index.0.to_string(),
        "metadata": Some(stored.metadata).filter(|map| !map.is_empty()),
        "data": Some(stored.data).filter(|map| !map.is_empty()),
    });
    let response = found.reply(&answer)?;
    Ok(warn(response, &row.name, &warnings.join("; ")))
}
