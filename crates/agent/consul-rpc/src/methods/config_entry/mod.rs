//! Consul's RPC methods `ConfigEntry.*`, which read and write configuration entries. Reads query
//! the state directly. Writes are translated into requests to the HTTP route `/v1/config`.
//!
//! Arguments and replies are "packed": a sequence of MessagePack values is wrapped in one string.
//! The entries have the same form as in Consul's snapshots.
//!
//! Invariant: a reply contains only entries of the requested kind, and never a private key.

mod resolve;

use std::sync::Arc;

use bytes::Bytes;
use hyper::Method as HttpMethod;
use serde::{Deserialize, Serialize};
use tribune_archive::{EntryRequest, put_entry};
use tribune_consul_wire::msgpack::{self, CodecError, RawBytes};
use tribune_consul_wire::{Reply, RpcError};
use tribune_mesh_model::entry::{DecodeError, Entry, EntryKind as _, InlineCertificate, read_row};
use tribune_mesh_model::{EntryRow, codec, kind};
use tribune_operations::mesh::defaults::{DEFAULTS, matching_defaults};
use tribune_state::config_entry::EntryQuery;
use tribune_state::query;

use crate::Context;
use crate::route::{RouteRequest, RouteResponse};
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Read, "ConfigEntry.Get", get),
    method!(LongRead, "ConfigEntry.List", list),
    method!(Read, "ConfigEntry.ResolveServiceConfig", resolve::resolve),
    method!(Write, "ConfigEntry.Apply", apply),
    method!(Write, "ConfigEntry.Delete", delete),
];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ReadArguments {
    kind: String,
    name: String,
}

/// Reads one configuration entry. The reply contains its kind, the entry and the query metadata. If
/// the entry does not exist, the kind is empty and the entry is omitted.
async fn get(context: Context, arguments: ReadArguments) -> Result<Reply, RpcError> {
    let ReadArguments { kind, name } = arguments;
    check_kind(&kind)?;
    let rows = context
        .read(query::entries(EntryQuery::Get { kind, name }))
        .await?;
    let encode = |rows: &Vec<Arc<EntryRow>>| {
        let mut out = Vec::new();
        let found_kind: &str = rows.first().map_or("", |row| &row.kind);
        msgpack::append(&mut out, found_kind)?;
        for row in rows {
            append_entry(&mut out, row)?;
        }
        Ok(out.into())
    };
    // `shared_fields` caches the encoded rows, with one cache key for each way of encoding them.
    // There is only one way here, so the key can be empty.
    let only_variant = "";
    let kind_and_entry = context.shared_fields(&rows, only_variant, encode).await?;
    let meta = msgpack::encode(&context.meta(rows.shared()))?;
    // The reply is one MessagePack string that holds the kind, then the entry, then the metadata.
    Reply::of(&RawBytes(&[kind_and_entry, meta].concat()))
}

/// Lists the configuration entries of one kind. The reply contains their number, their kind, and a
/// struct with the entries and the query metadata.
async fn list(context: Context, arguments: ReadArguments) -> Result<Reply, RpcError> {
    let kind = arguments.kind;
    check_kind(&kind)?;
    let filter = context.filter(&DEFAULTS)?;
    if filter.is_some() && kind != kind::DEFAULTS {
        let message = format!("filtering not supported for config entry kind={kind}");
        return Err(RpcError::failed(message));
    }

    let rows = context
        .read(query::entries(EntryQuery::List(kind.clone())))
        .await?;
    let (count, fields) = if let Some(filter) = filter {
        let matches = matching_defaults(filter, &rows)?;
        (matches.len(), encode_list(&kind, &matches)?)
    } else {
        // The call has no filter expression, so its reply is the same as for other calls that list
        // this kind of configuration entry and get the same `rows`. Encode the list once, and cache
        // the bytes.
        let list_kind = kind.clone();
        let encode = move |rows: &Vec<Arc<EntryRow>>| Ok(encode_list(&list_kind, rows)?);
        let fields = context.shared_fields(&rows, &kind, encode).await?;
        (rows.len(), fields)
    };

    let mut count_and_kind = Vec::new();
    msgpack::append(&mut count_and_kind, &count)?;
    msgpack::append(&mut count_and_kind, &kind)?;
    let meta = context.meta(rows.shared());
    // The Consul agent expects one MessagePack string that wraps three values: the number of
    // configuration entries, their kind, and a struct. `with_encoded` builds that struct from the
    // entries and the query's metadata.
    Reply::with_encoded(meta, &fields)?.packed(&count_and_kind)
}

/// Encodes a struct with the two fields `Kind` and `Entries`.
fn encode_list(kind: &str, rows: &[Arc<EntryRow>]) -> Result<Bytes, CodecError> {
    let mut out = Vec::new();
    rmp::encode::write_map_len(&mut out, 2).map_err(CodecError::invalid)?;
    msgpack::append(&mut out, "Kind")?;
    msgpack::append(&mut out, kind)?;
    msgpack::append(&mut out, "Entries")?;
    let count = u32::try_from(rows.len()).map_err(CodecError::invalid)?;
    rmp::encode::write_array_len(&mut out, count).map_err(CodecError::invalid)?;
    for row in rows {
        append_entry(&mut out, row)?;
    }
    Ok(out.into())
}

/// Appends one encoded entry to `out`. An inline certificate is written without its private key.
fn append_entry(out: &mut Vec<u8>, row: &EntryRow) -> Result<(), CodecError> {
    if row.kind != InlineCertificate::KIND {
        return put_entry(out, row).map_err(CodecError::invalid);
    }
    let without_key = InlineCertificate {
        private_key: String::new(),
        ..read_row(row)
    };
    let public_row = EntryRow {
        json: Entry::from(without_key).to_row().json,
        ..row.clone()
    };
    put_entry(out, &public_row).map_err(CodecError::invalid)
}

/// Refuses any kind of entry that Consul does not have. The empty kind, which would select all
/// entries, is refused too, because an agent cannot decode a list of several kinds.
fn check_kind(name: &str) -> Result<(), RpcError> {
    let is_tribune_only = kind::OWN.contains(&name);
    if Entry::KINDS.contains(&name) && !is_tribune_only {
        return Ok(());
    }
    let truncated_name = format!("{name:.64}");
    let error = DecodeError::UnknownKind(truncated_name);
    Err(RpcError::failed(error.to_string()))
}

/// Creates or replaces a configuration entry. The reply says whether it was written.
async fn apply(context: Context, packed: Bytes) -> Result<Reply, RpcError> {
    let arguments = EntryRequest::decode(&packed).map_err(CodecError::invalid)?;
    let entry = codec::encode(arguments.entry.as_field());
    let request = RouteRequest::new(&context, HttpMethod::PUT, "/v1/config").json(&entry)?;
    let cas = arguments.condition;
    // Free the decoded forms of the entry before waiting. They take much more memory than the JSON
    // in the request, and many writes may be waiting at once.
    drop(arguments);
    drop(entry);
    Reply::of(&send(request, cas).await.json::<bool>()?)
}

/// Deletes a configuration entry. The reply says whether it was deleted.
async fn delete(context: Context, packed: Bytes) -> Result<Reply, RpcError> {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Deletion {
        deleted: bool,
    }
    let arguments = EntryRequest::decode(&packed).map_err(CodecError::invalid)?;
    let request = RouteRequest::new(&context, HttpMethod::DELETE, "/v1/config/");
    let request = request
        .name(arguments.entry.kind())
        .name(arguments.entry.name());
    let cas = arguments.condition;
    drop(arguments);
    let response = send(request, cas).await;
    // The route responds with a boolean only if the deletion is a check-and-set.
    let is_check_and_set = cas.is_some();
    let deleted = if is_check_and_set {
        response.json()?
    } else {
        response.check()?;
        true
    };
    Reply::of(&Deletion { deleted })
}

/// Sends a write. With `cas`, it succeeds only if the entry still has that modify index.
async fn send(request: RouteRequest<'_>, cas: Option<u64>) -> RouteResponse {
    match cas {
        Some(index) => request.param("cas", index).send().await,
        None => request.send().await,
    }
}
