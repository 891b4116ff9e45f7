//! Writes the rows of an archive as records of Consul.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::sync::Arc;

use serde_json::{Value, json};
use tribune_api::duration::GoDuration;
use tribune_state::NodeName;
use tribune_state::catalog::NodeRow;
use tribune_state::kv::KvRow;

use super::msgpack::{put, put_bytes};
use super::{AUTOPILOT, COORDINATES, INDEX, KEY, PREPARED_QUERY, REGISTER, SESSION, VERSION, acl};
use crate::error::invalid;
use crate::{ArchiveWriter, Meta, Row, to_json};

/// Writes an archive that Consul restores. It reads the input twice, since the size comes first.
///
/// # Errors
/// What is wrong with the input, or the error of the output.
pub fn convert(input: &mut (impl Read + Seek), meta: Meta, out: &mut dyn Write) -> io::Result<()> {
    input.rewind()?;
    if meta.version <= VERSION {
        return io::copy(input, out).map(drop);
    }
    let size = records(input, meta.index, &mut io::sink())?;
    input.rewind()?;
    let meta = Meta { version: VERSION, size, ..meta };
    let mut writer = BufWriter::new(ArchiveWriter::new(out, &meta)?);
    records(input, meta.index, &mut writer)?;
    writer.into_inner()?.finish().map(drop)
}

/// Returns the number of bytes.
fn records(input: &mut dyn Read, index: u64, out: &mut dyn Write) -> io::Result<u64> {
    let (mut size, mut bytes, mut nodes) = (0, Vec::new(), BTreeMap::new());
    put(&mut bytes, &json!({ "LastIndex": index }))?;
    let mut of_mesh = Vec::new();
    crate::read(input, &mut |row| {
        put_row(&mut bytes, &row, &mut nodes)?;
        if matches!(row, Row::Entry(_) | Row::CaRoot(_) | Row::MeshCa(_)) {
            of_mesh.push(row);
        }
        size += bytes.len() as u64;
        out.write_all(bytes.drain(..).as_slice())
    })?;
    super::mesh::write_last(&mut bytes, &of_mesh)?;
    for table in ["kvs", "nodes", "services", "checks", "sessions"] {
        bytes.push(INDEX);
        put(&mut bytes, &json!({ "Key": table, "Value": index }))?;
    }
    out.write_all(&bytes).map(|()| size + bytes.len() as u64)
}

type Nodes = BTreeMap<NodeName, Arc<NodeRow>>;

fn put_row(out: &mut Vec<u8>, row: &Row, nodes: &mut Nodes) -> io::Result<()> {
    let (code, record) = match row {
        Row::Node(node) => {
            nodes.insert(node.node.folded(), node.clone());
            (REGISTER, with_node(json!({}), &node.node, nodes)?)
        }
        Row::Service(service) => (REGISTER, with_node(to_json(row), &service.node, nodes)?),
        Row::Check(check) => (REGISTER, with_node(to_json(row), &check.node, nodes)?),
        Row::Coordinate(_) => (COORDINATES, json!([to_json(row)])),
        Row::Session(_) => (SESSION, to_json(row)),
        Row::Prepared(row) => (PREPARED_QUERY, json!(row.query())),
        Row::Autopilot(_) => (AUTOPILOT, to_json(row)),
        Row::Acl(row) => return acl::write(out, row),
        Row::AclBootstrap(index) => (INDEX, json!({ "Key": acl::BOOTSTRAP, "Value": index })),
        Row::Key(row) => return put_key(out, row),
        Row::Entry(row) => return super::mesh::write_entry(out, row),
        Row::MeshCa(_)
        | Row::FeatureGates(_)
        | Row::CaRoot(_)
        | Row::History(_)
        | Row::Lineage(_) => return Ok(()),
    };
    out.push(code);
    put(out, &record)
}

/// A registration with the fields of its node, and with the durations of its check as numbers.
fn with_node(mut record: Value, name: &NodeName, nodes: &Nodes) -> io::Result<Value> {
    let node = nodes.get(&name.folded());
    let node = node.ok_or_else(|| invalid(format!("node {name:?} is missing")))?;
    for field in ["Interval", "Timeout", "DeregisterCriticalServiceAfter"] {
        if let Some(time) = record.pointer_mut(&format!("/Check/Definition/{field}")) {
            *time = serde_json::from_value::<GoDuration>(time.take())?.0.into();
        }
    }
    // Consul compares both names exactly.
    if let Some(name) = record.pointer_mut("/Check/Node") {
        *name = node.node.as_str().into();
    }
    if let (Some(record), Value::Object(fields)) = (record.as_object_mut(), json!(node)) {
        let renamed = |name: String| if name == "Meta" { "NodeMeta".to_owned() } else { name };
        record.extend(fields.into_iter().map(|(name, value)| (renamed(name), value)));
    }
    Ok(record)
}

fn put_key(out: &mut Vec<u8>, row: &KvRow) -> io::Result<()> {
    let session = row.session().map(|id| id.to_string()).unwrap_or_default();
    let numbers = [
        ("Flags", row.flags()),
        ("LockIndex", row.lock().lock_index),
        ("CreateIndex", row.create_index.0),
        ("ModifyIndex", row.modify_index.0),
    ];
    out.push(KEY);
    rmp::encode::write_map_len(out, 7)?;
    for text in [b"Key", row.key(), b"Session", session.as_bytes(), b"Value"] {
        put_bytes(out, text)?;
    }
    match row.value() {
        [] => put(out, &Value::Null)?,
        value => put_bytes(out, value)?,
    }
    for (name, number) in numbers {
        put_bytes(out, name.as_bytes())?;
        put(out, &number.into())?;
    }
    Ok(())
}
