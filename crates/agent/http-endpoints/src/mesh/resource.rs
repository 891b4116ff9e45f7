//! Exported services in the form of Consul's experimental resource API. Each is a configuration
//! entry of a kind that no list shows. Source: the requests of the Go client 1.35.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use serde_json::json;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_mesh::write::EntryWrite;
use tribune_mesh::{Fields, entry, kind};
use tribune_state::config_entry::EntryQuery;

use super::config::warn;
use super::{Entries, fields, reply, write};

pub async fn exported_services(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let (kind, name) = (kind::EXPORT_RESOURCE.to_owned(), call.rest_or("Missing resource name")?);
    let cas = call.params.find("version").filter(|it| !it.is_empty()).map(str::parse).transpose();
    let cas = cas.map_err(|_| HttpError::bad("the version is not a number"))?;
    let mut warnings = Vec::new();
    let change = match call.method {
        Method::GET => None,
        Method::DELETE => Some(EntryWrite::Delete { kind: kind.clone(), name: name.clone(), cas }),
        _ => {
            let mut sent = fields(&mut call, "Data Metadata Owner").await?;
            sent.set("Kind", kind.as_str().into());
            sent.set("Name", name.as_str().into());
            let row = entry::decode(&sent).map_err(HttpError::bad)?;
            warnings = entry::support::warnings(&row);
            Some(EntryWrite::Put { json: row.json, cas })
        }
    };
    if let Some(change) = change
        && !write(&api, &call, change).await?
    {
        return Err(HttpError::new(StatusCode::CONFLICT, "the resource has another version"));
    }
    if call.method == Method::DELETE {
        return Ok(reply(&api, &call, &json!({})));
    }
    let found = Entries::read(&api, &call, EntryQuery::Get { kind, name }).await?;
    let row = found
        .rows
        .first()
        .ok_or_else(|| HttpError::new(StatusCode::NOT_FOUND, "resource not found"))?;
    let stored = row.fields();
    let shown = json!({
        "id": {
            "name": row.name,
            "type": { "group": "multicluster", "groupVersion": "v2", "kind": "ExportedServices" },
            "tenancy": { "partition": "default", "namespace": "default" },
        },
        "version": row.modify_index.0.to_string(),
        "metadata": stored.at("Metadata"),
        "data": stored.at("Data"),
    });
    Ok(warn(found.reply(&api, &call, &shown), &row.name, &warnings.join("; ")))
}
