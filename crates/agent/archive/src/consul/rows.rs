//! Converts the records of a Consul snapshot into the rows of Tribune's state. Most kinds of record
//! arrive as JSON values, which were decoded from the snapshot's MessagePack. A missing field gets
//! its zero value, and an unknown field is skipped.

use std::io;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tribune_api::catalog::{Node, NodeService};
use tribune_api::coordinate::CoordinateEntry;
use tribune_api::decode::{DecodeError, Unknown, from_value, shared};
use tribune_api::duration::GoDuration;
use tribune_api::health::HealthCheck;
use tribune_api::operator::AutopilotConfiguration;
use tribune_api::prepared_query::PreparedQuery;
use tribune_state::catalog::ServiceRow;
use tribune_state::cluster_settings::AutopilotRow;
use tribune_state::coordinate::{Coordinate, CoordinateRow};
use tribune_state::kv::{KvRow, Lock};
use tribune_state::session::{Behavior, SessionRow};
use tribune_state::{Index, SessionId, Tenancy};
use uuid::Uuid;

use super::msgpack::Decoder;
use crate::Row;
use crate::error::invalid;

#[derive(Default)]
struct KeyRecord {
    key: Vec<u8>,
    value: Vec<u8>,
    flags: u64,
    session: Vec<u8>,
    lock_index: u64,
    create_index: u64,
    modify_index: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SessionRecord {
    id: String,
    name: String,
    node: String,
    lock_delay: i64,
    behavior: String,
    ttl: String,
    checks: Vec<String>,
    node_checks: Option<Vec<String>>,
    service_checks: Option<Vec<ServiceCheck>>,
    create_index: u64,
    modify_index: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ServiceCheck {
    id: String,
    namespace: String,
}

pub(super) fn decode<T: DeserializeOwned + Default>(record: Value) -> io::Result<T> {
    decode_with(record, from_value)
}

/// Decodes a record with `decoder`, unless the record needs Consul Enterprise.
pub(super) fn decode_with<T>(
    record: Value,
    decoder: fn(Value, Unknown) -> Result<T, DecodeError>,
) -> io::Result<T> {
    refuse_enterprise(&record)?;
    decoder(record, Unknown::Ignore)
        .map_err(|error| invalid(format!("a field is invalid: {error}")))
}

/// Fails if the record, its service or its check has a namespace or partition other than `default`.
fn refuse_enterprise(record: &Value) -> io::Result<()> {
    let parts = [Some(record), record.get("Service"), record.get("Check")];
    for part in parts.into_iter().flatten() {
        for field in ["Namespace", "Partition"] {
            let name = part.get(field).and_then(Value::as_str).unwrap_or_default();
            if !["", "default"].contains(&name) {
                return Err(invalid(
                    "it has a namespace or partition of Consul Enterprise",
                ));
            }
        }
    }
    Ok(())
}

/// Fails if `text` is empty. `what` names the field in the error.
pub(super) fn require(text: &str, what: &str) -> io::Result<()> {
    if text.is_empty() {
        Err(invalid(format!("{what} is missing")))
    } else {
        Ok(())
    }
}

/// Converts a `Register` record. Service and check records repeat the fields of their node, so only
/// a record without a service or check yields a node row.
pub(super) fn register(record: Value) -> io::Result<Vec<Row>> {
    let record = decode_with(record, shared::registration_from_value)?;
    require(&record.node, "the name of the node")?;
    let mut rows = Vec::new();
    if let Some(service) = record.service {
        rows.push(service_row(&record.node, service)?);
    }
    let more_checks = record.checks.unwrap_or_default();
    for check in record.check.into_iter().chain(more_checks) {
        rows.push(check_row(&record.node, check)?);
    }
    if rows.is_empty() {
        let node = Node {
            id: record.id,
            node: record.node,
            address: record.address,
            datacenter: record.datacenter,
            tagged_addresses: record.tagged_addresses,
            meta: record.node_meta,
            locality: record.locality,
            create_index: record.create_index,
            modify_index: record.modify_index,
            ..Node::default()
        };
        rows.push(Row::Node(Arc::new(node.into())));
    }
    Ok(rows)
}

fn check_row(node: &str, mut check: HealthCheck) -> io::Result<Row> {
    require(&check.check_id, "the id of the check")?;
    // Store empty headers and script arguments as absent.
    let definition = &mut check.definition;
    definition.header.take_if(|headers| headers.is_empty());
    definition.script_args.take_if(|words| words.is_empty());
    check.node = node.to_owned();
    Ok(Row::Check(Arc::new(check.into())))
}

fn service_row(node: &str, mut service: NodeService) -> io::Result<Row> {
    require(&service.id, "the id of the service")?;
    require(&service.service, "the name of the service")?;
    // The API omits these proxy fields when they are empty, so store them as absent.
    let proxy = &mut service.proxy;
    proxy
        .envoy_extensions
        .take_if(|extensions| extensions.is_empty());
    proxy.config.take_if(|config| config.is_empty());
    proxy.upstreams.take_if(|upstreams| upstreams.is_empty());
    proxy.expose.paths.take_if(|paths| paths.is_empty());
    let row = ServiceRow {
        node: node.into(),
        uuid: Uuid::new_v4(),
        ..service.into()
    };
    Ok(Row::Service(Arc::new(row)))
}

fn read_number(decoder: &mut Decoder<'_>, field: &str) -> io::Result<u64> {
    match decoder.value()? {
        Value::Null => Ok(0),
        value => value
            .as_u64()
            .ok_or_else(|| invalid(format!("the field {field} is not a number"))),
    }
}

/// Reads a KV record. Most records are of this type, so it is decoded without the detour via JSON.
pub(super) fn key(decoder: &mut Decoder<'_>) -> io::Result<Row> {
    let mut record = KeyRecord::default();
    let mut other_fields = Map::new();
    let field_count = decoder.map()?;
    for _ in 0..field_count {
        match decoder.bytes()?.as_slice() {
            b"Key" => record.key = decoder.bytes()?,
            b"Value" => record.value = decoder.bytes()?,
            b"Session" => record.session = decoder.bytes()?,
            b"Flags" => record.flags = read_number(decoder, "Flags")?,
            b"LockIndex" => record.lock_index = read_number(decoder, "LockIndex")?,
            b"CreateIndex" => record.create_index = read_number(decoder, "CreateIndex")?,
            b"ModifyIndex" => record.modify_index = read_number(decoder, "ModifyIndex")?,
            name => {
                other_fields.insert(String::from_utf8_lossy(name).into(), decoder.value()?);
            }
        }
    }
    refuse_enterprise(&other_fields.into())?;
    let KeyRecord { key, value, .. } = &record;
    require(&String::from_utf8_lossy(key), "the name of the key")?;
    // The modify index must be at least 1, or a write with `cas=0` would treat the key as absent.
    let index = Index(record.modify_index.max(1));
    let session = Uuid::try_parse_ascii(&record.session).ok().map(SessionId);
    let lock = Lock {
        session,
        lock_index: record.lock_index,
    };
    let mut row = KvRow::new(Tenancy::default(), key, value, record.flags, lock, index);
    row.create_index = Index(record.create_index);
    Ok(Row::Key(Arc::new(row)))
}

pub(super) fn prepared_query(record: Value) -> io::Result<Row> {
    let query: PreparedQuery = decode(record)?;
    require(&query.id, "the id of the query")?;
    Ok(Row::Prepared(Arc::new(query.into())))
}

pub(super) fn session(record: Value) -> io::Result<Row> {
    let record: SessionRecord = decode(record)?;
    let id = Uuid::try_parse(&record.id).map_err(|_| invalid("the id is not a UUID"))?;
    let ttl = match record.ttl.as_str() {
        "" => GoDuration::ZERO,
        text => text
            .parse()
            .map_err(|_| invalid("the TTL is not a duration"))?,
    };
    let check_ids = |checks: Vec<String>| checks.into_iter().map(Into::into).collect();
    let id_and_namespace = |check: ServiceCheck| (check.id.into(), check.namespace);
    Ok(Row::Session(Arc::new(SessionRow {
        id: SessionId(id),
        name: record.name,
        node: record.node.into(),
        lock_delay_ns: record.lock_delay.try_into().unwrap_or_default(),
        behavior: if record.behavior == "delete" {
            Behavior::Delete
        } else {
            Behavior::Release
        },
        ttl: record.ttl,
        ttl_ms: ttl.to_std().as_millis().try_into().map_err(invalid)?,
        node_checks: record.node_checks.map(check_ids),
        service_checks: record
            .service_checks
            .map(|checks| checks.into_iter().map(id_and_namespace).collect()),
        checks: check_ids(record.checks),
        create_index: Index(record.create_index),
        modify_index: Index(record.modify_index),
    })))
}

pub(super) fn coordinates(record: Value) -> io::Result<Vec<Row>> {
    let entries: Vec<CoordinateEntry> = decode(record)?;
    Ok(entries.into_iter().filter_map(coordinate_row).collect())
}

/// Returns `None` if the coordinate is missing or has the wrong number of dimensions. Nothing is
/// lost, because the node's agent measures a new one.
fn coordinate_row(entry: CoordinateEntry) -> Option<Row> {
    let point = entry.coord?;
    let coordinate = Coordinate {
        vec: point.vec.try_into().ok()?,
        error: point.error,
        adjustment: point.adjustment,
        height: point.height,
    };
    let row = CoordinateRow {
        node: entry.node.into(),
        segment: entry.segment,
        coordinate,
    };
    Some(Row::Coordinate(Arc::new(row)))
}

pub(super) fn autopilot(record: Value) -> io::Result<Row> {
    let record: AutopilotConfiguration = decode(record)?;
    let create_index = Index(record.create_index);
    let modify_index = Index(record.modify_index);
    Ok(Row::Autopilot(AutopilotRow {
        settings: record.into(),
        create_index,
        modify_index,
    }))
}
