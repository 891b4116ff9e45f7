//! `/v1/config`: configuration entries, and the exported services and virtual IPs that they define.
//!
//! Source: recordings config_entry/, random/config_entry*.

use std::net::IpAddr;
use std::sync::Arc;

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tribune_cluster::server_call::{MeshCall, MeshOutcome};
use tribune_http_api::filter::{filter, with_matching};
use tribune_http_api::options::{Options, parse_u64};
use tribune_http_api::{Api, Call, HttpError, access, lookup};
use tribune_http_server::Reply;
use tribune_mesh_model::entry::{self, Entry, ExportedServices, read_row};
use tribune_mesh_model::kind;
use tribune_mesh_rules::gateway::ServiceRef;
use tribune_mesh_rules::warnings;
use tribune_mesh_rules::write::EntryWrite;
use tribune_operations::mesh::defaults::{DEFAULTS, Selectors};
use tribune_state::config_entry::EntryQuery;
use tribune_state::query;

use super::{Entries, body, reply, sent, write};

const UNDECODABLE: &str = "Request decoding failed";

/// Creates or replaces an entry. Responds with `false` if the condition `?cas=` does not hold.
pub async fn put(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let entry = sent_entry(&mut call).await?;
    let name = format!("{}/{}", entry.kind(), entry.name());
    let json = entry.to_row().json;
    let related_kind = warnings::related_kind(&entry);
    // A decoded entry can take a hundred times the memory of its JSON, and many writes may be
    // queued, so free it before waiting.
    drop(entry);
    let put = EntryWrite::Put {
        json: json.clone(),
        cas: cas(&call)?,
    };
    let is_written = write(&api, &call, put).await?;
    if !is_written {
        return Ok(reply(&api, &call, &false));
    }
    let warnings = warnings_of(&api, &call, json.expose(), related_kind).await;
    Ok(warn(reply(&api, &call, &true), &name, &warnings.join("; ")))
}

/// Decodes the entry in the request body, and refuses a kind that clients may not write.
pub(super) async fn sent_entry(call: &mut Call) -> Result<Entry, HttpError> {
    let entry = Entry::decode(&body(call, UNDECODABLE).await?);
    let entry = entry.map_err(|error| HttpError::bad(format!("{UNDECODABLE}: {error}")))?;
    call.notes.name(entry.kind(), entry.name());
    if let Entry::BoundApiGateway(_) = entry {
        return Err(HttpError::new(
            StatusCode::FORBIDDEN,
            "Permission denied: only writeable by controller",
        ));
    }
    Ok(entry)
}

/// Returns the warnings for the client that writes the entry `json`. If `related_kind` is given,
/// the entry is also checked against the stored entries of that kind.
pub(super) async fn warnings_of(
    api: &Api,
    call: &Call,
    json: &str,
    related_kind: Option<&str>,
) -> Vec<String> {
    let mut related_rows = Vec::new();
    if let Some(kind) = related_kind {
        let list = query::entries(EntryQuery::List(kind.to_owned()));
        // Ignore a failed read. At worst, the response lacks a warning, which is better than
        // failing the request.
        related_rows = lookup::ask(api, &call.caller, list)
            .await
            .map(|rows| rows.to_vec())
            .unwrap_or_default();
    }
    let Ok(entry) = Entry::parse(json) else {
        return Vec::new();
    };
    let related = related_rows
        .iter()
        .filter_map(|row| Entry::parse(row.json.expose()).ok());
    let protocol_warning = if related_kind.is_some() {
        warnings::of_hidden_protocols(&entry, related)
    } else {
        None
    };
    warnings::for_writer(&entry)
        .into_iter()
        .chain(protocol_warning)
        .collect()
}

/// Logs `warning` about the named entry and adds it to the reply, unless it is empty.
pub(super) fn warn(reply: Reply, entry: &str, warning: &str) -> Reply {
    if warning.is_empty() {
        return reply;
    }
    tracing::warn!(
        entry,
        why = warning,
        "a configuration entry asks for something that Tribune does not do"
    );
    access::with_warning(reply, warning)
}

pub async fn delete(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let path = call.rest_text();
    let incomplete = || {
        HttpError::new(
            StatusCode::NOT_FOUND,
            "Must provide both a kind and name to delete",
        )
    };
    let (kind, name) = path.split_once('/').ok_or_else(incomplete)?;
    check_kind(kind, HttpError::bad)?;
    let kind = kind.to_owned();
    let name = name.to_owned();
    let cas = cas(&call)?;
    let is_deleted = write(&api, &call, EntryWrite::Delete { kind, name, cas }).await?;
    let response = if cas.is_some() {
        json!(is_deleted)
    } else {
        json!({})
    };
    Ok(reply(&api, &call, &response))
}

/// Reads one entry if the path is `kind/name`, and otherwise lists the entries of a kind.
pub async fn read(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    // Report invalid options before any other error. `Entries::read` parses them again.
    Options::parse(&call, &api.config)?;
    tribune_http_api::options::own_datacenter(&call.params, &api.config)?;
    let path = call.rest_text();
    let Some((kind, name)) = path.split_once('/') else {
        return list(&api, &call, &path).await;
    };
    check_kind(kind, HttpError::rejected)?;
    let entry_query = EntryQuery::Get {
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    let found = Entries::read(&api, &call, entry_query).await?;
    match found.rows.first().map(|row| entry::shown(row)) {
        Some(api_entry) => found.reply(&api_entry),
        None => Ok(found.meta.put(Reply::text(
            StatusCode::NOT_FOUND,
            format!("Config entry not found for {kind:?} / {name:?}"),
        ))),
    }
}

async fn list(api: &Api, call: &Call, kind: &str) -> Result<Reply, HttpError> {
    if !kind.is_empty() {
        check_kind(kind, HttpError::rejected)?;
    }
    if kind != kind::DEFAULTS && !call.params.get("filter").is_empty() {
        return Err(HttpError::rejected(format!(
            "filtering not supported for config entry kind={kind}"
        )));
    }
    let filter = filter(call, &DEFAULTS)?;
    let found = Entries::read(api, call, EntryQuery::List(kind.to_owned())).await?;
    found.reply_with(|rows, memory| {
        // `memory.list` takes pairs of a sort key and an item. These entries need no sort key.
        let entries = rows.iter().map(|row| ((), entry::shown(row)));
        with_matching(
            filter,
            entries,
            |(_, api_entry)| Selectors::of(api_entry),
            |matching| memory.list(matching),
        )?
    })
}

/// Fails if there is no such kind of entry. `to_http_error` chooses the status code.
fn check_kind(kind: &str, to_http_error: fn(String) -> HttpError) -> Result<(), HttpError> {
    Entry::empty(kind)
        .map(drop)
        .map_err(|cause| to_http_error(cause.to_string()))
}

/// Parses `?cas=`, the modify index that the entry must have for a check-and-set write.
pub(super) fn cas(call: &Call) -> Result<Option<u64>, HttpError> {
    let invalid = |text| {
        HttpError::rejected(format!(
            "strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))
    };
    call.params
        .find("cas")
        .map(|text| parse_u64(text).ok_or_else(|| invalid(text)))
        .transpose()
}

pub async fn exported_services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let found = Entries::read(&api, &call, EntryQuery::List(kind::EXPORTS.to_owned())).await?;
    let entry: ExportedServices = found
        .rows
        .first()
        .map(|row| read_row(row))
        .unwrap_or_default();
    found.reply(
        &entry
            .services
            .into_iter()
            .map(entry::ApiExport::from)
            .collect::<Vec<_>>(),
    )
}

/// Lists the services imported from cluster peers. The list is empty, as peering is not supported.
pub async fn imported_services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let shared = api.ask(tribune_state::Query::System, &options).await?;
    Ok(api
        .meta(&shared, &options)
        .put(reply(&api, &call, &json!([]))))
}

/// A request to assign virtual IP addresses to a service by hand.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Assignment {
    service: String,
    #[serde(rename = "ManualVIPs")]
    addresses: Vec<String>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct AssignmentResult {
    found: bool,
    unassigned_from: Option<Vec<FormerHolder>>,
}

/// A service that has lost a virtual IP address, because the request assigned that address to
/// another service.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct FormerHolder {
    service_name: ServiceRef,
    peer: &'static str,
}

pub async fn assign_addresses(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let Assignment { service, addresses } = sent(&mut call).await?;
    if let Some(text) = addresses
        .iter()
        .find(|text| text.parse::<IpAddr>().is_err())
    {
        return Err(HttpError::rejected(format!(
            "{text:?} is not an IP address"
        )));
    }
    let query = query::virtual_address(service.as_str().into());
    let has_virtual_address = lookup::ask(&api, &call.caller, query).await?.is_some();
    if !has_virtual_address {
        return Ok(reply(&api, &call, &AssignmentResult::default()));
    }
    let write = MeshCall::Write(EntryWrite::Addresses(service.clone(), addresses));
    // A virtual IP address belongs to only one service, so the write also changes the services that
    // had these addresses.
    let mut former_holders = Vec::new();
    if let MeshOutcome::Written(keys) = api.mesh().call(&call.caller, write).await? {
        let names = keys
            .into_iter()
            .map(|key| key.name)
            .filter(|name| !name.eq_ignore_ascii_case(&service));
        former_holders.extend(names.map(|name| FormerHolder {
            service_name: ServiceRef { name },
            peer: "",
        }));
    }
    let result = AssignmentResult {
        found: true,
        unassigned_from: (!former_holders.is_empty()).then_some(former_holders),
    };
    let warning = "these addresses have no effect: Tribune has no transparent proxy";
    Ok(warn(reply(&api, &call, &result), &service, warning))
}
