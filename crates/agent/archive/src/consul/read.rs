//! Reads the records of a Consul archive. An unknown record type is an error, since skipping it
//! could lose data.
//!
//! Invariant: no error quotes a value from a record that is left out, as such records hold secrets.

use std::io::{self, BufRead};

use serde_json::Value;
use tribune_state::Index;
use tribune_state::acl::AclKind;

use super::msgpack::Decoder;
use super::spelling::Spellings;
use super::{
    AUTOPILOT, CA_CONFIG, CA_KEY, CA_ROOT, CONFIG_ENTRY, COORDINATES, INDEX, INTENTION, KEY,
    NO_LEGACY, NO_PEERING, PREPARED_QUERY, RECORD_TYPES, REGISTER, SESSION, acl, rows,
};
use crate::error::invalid;
use crate::{Contents, Row};

/// Record types with this code or a higher one belong to Consul Enterprise.
const ENTERPRISE: u8 = 64;

pub(crate) fn read(
    state: &mut dyn BufRead,
    contents: &mut Contents,
    visit: &mut dyn FnMut(Row) -> io::Result<()>,
) -> io::Result<()> {
    let header = Decoder::new(state).value().and_then(expect_map);
    header.map_err(|error| invalid(format!("the header of state.bin: {error}")))?;

    let mut number = 0_u64;
    let mut mesh = super::mesh::MeshRecords::default();
    let mut spellings = Spellings::default();
    while let &[code, ..] = state.fill_buf()? {
        state.consume(1);
        number += 1;
        let Some((_, name, left_out)) = RECORD_TYPES.iter().find(|known| known.0 == code) else {
            let source = if code < ENTERPRISE {
                "a later Consul"
            } else {
                "Consul Enterprise"
            };
            return Err(invalid(format!(
                "record {number} of state.bin has the unknown type {code}: the snapshot is \
                 damaged, or from {source}"
            )));
        };
        let failed = |error| invalid(format!("record {number} of state.bin ({name}): {error}"));
        let mut decoder = Decoder::new(state);
        let rows = match code {
            CONFIG_ENTRY | INTENTION | CA_ROOT | CA_KEY | CA_CONFIG => {
                mesh.read(code, &mut decoder, contents)
            }
            _ => record(code, &mut decoder, contents),
        };
        for mut row in rows.map_err(failed)? {
            spellings.align(&mut row);
            row.check().map_err(invalid).map_err(failed)?;
            contents.count_taken(&row);
            visit(row)?;
        }
        contents.count_record(name, decoder.bytes as u64 + 1);
        if let Some((label, reason)) = left_out {
            contents.count_left_out(label, reason);
        }
    }

    for row in mesh.finish(contents) {
        row.check().map_err(invalid)?;
        contents.count_taken(&row);
        visit(row)?;
    }
    Ok(())
}

fn record(code: u8, decoder: &mut Decoder<'_>, contents: &mut Contents) -> io::Result<Vec<Row>> {
    if let Some(kind) = AclKind::ALL
        .into_iter()
        .find(|kind| acl::code(*kind) == code)
    {
        let Some(row) = acl::read(kind, decoder)? else {
            contents.count_left_out("legacy ACL tokens", NO_LEGACY);
            return Ok(Vec::new());
        };
        return Ok(vec![row]);
    }
    Ok(match code {
        INDEX => {
            let record = decoder.value()?;
            let is_bootstrap = record.get("Key").is_some_and(|key| key == acl::BOOTSTRAP);
            match record.get("Value").and_then(Value::as_u64) {
                Some(index) if is_bootstrap => vec![Row::AclBootstrap(Index(index))],
                _ => Vec::new(),
            }
        }
        REGISTER => {
            let record = expect_map(decoder.value()?)?;
            let peer = record.get("PeerName").and_then(Value::as_str);
            if peer.is_none_or(str::is_empty) {
                return rows::register(record);
            }
            contents.count_left_out("nodes, services and checks of peers", NO_PEERING);
            Vec::new()
        }
        KEY => vec![rows::key(decoder)?],
        SESSION => vec![rows::session(decoder.value()?)?],
        COORDINATES => rows::coordinates(decoder.value()?)?,
        PREPARED_QUERY => vec![rows::prepared_query(decoder.value()?)?],
        AUTOPILOT => vec![rows::autopilot(decoder.value()?)?],
        _ => {
            // The record is not restored, but has to be read to reach the next one.
            decoder.value()?;
            Vec::new()
        }
    })
}

fn expect_map(value: Value) -> io::Result<Value> {
    if value.is_object() {
        Ok(value)
    } else {
        Err(invalid("it is not a map"))
    }
}
