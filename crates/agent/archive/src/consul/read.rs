//! Reads the records of a Consul archive. An unknown record type is an error, since skipping it
//! could lose data.
//!
//! The records are in the archive's file `state.bin`, after a header. Each consists of one byte for
//! its type (the code) and its content in MessagePack.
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

/// Reads the file `state.bin` of a Consul archive from `state`, converts its records to rows, and
/// passes each row to `visit`. `contents` counts the imported rows, and the records that are
/// skipped because Tribune does not import their kind of data.
pub(crate) fn read(
    state: &mut dyn BufRead,
    contents: &mut Contents,
    visit: &mut dyn FnMut(Row) -> io::Result<()>,
) -> io::Result<()> {
    let header = Decoder::new(state).value().and_then(expect_map);
    header.map_err(|error| invalid(format!("the header of state.bin: {error}")))?;

    let mut number = 0_u64;
    // Some rows of the service mesh can be built only after all records have been read.
    let mut mesh = super::mesh::MeshRecords::default();
    // Consul ignores the case of service and check ids, but Tribune does not. If a check refers to
    // the service `WEB` and the service's id is `web`, this corrects the reference.
    let mut spellings = Spellings::default();
    while let &[code, ..] = state.fill_buf()? {
        state.consume(1);
        number += 1;
        let record_type = RECORD_TYPES
            .iter()
            .find(|(known_code, ..)| *known_code == code);
        let Some((_, name, left_out)) = record_type else {
            return Err(unknown_type(number, code));
        };
        let failed = |error| invalid(format!("record {number} of state.bin ({name}): {error}"));
        let mut decoder = Decoder::new(state);
        let rows = match code {
            CONFIG_ENTRY | INTENTION | CA_ROOT | CA_KEY | CA_CONFIG => {
                mesh.read(code, &mut decoder, contents)
            }
            _ => read_record(code, &mut decoder, contents),
        };
        for mut row in rows.map_err(failed)? {
            spellings.align(&mut row);
            row.check().map_err(invalid).map_err(failed)?;
            contents.count_taken(&row);
            visit(row)?;
        }
        let bytes_with_code = decoder.bytes as u64 + 1;
        contents.count_record(name, bytes_with_code);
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

fn unknown_type(number: u64, code: u8) -> io::Error {
    let source = if code < ENTERPRISE {
        "a later Consul"
    } else {
        "Consul Enterprise"
    };
    invalid(format!(
        "record {number} of state.bin has the unknown type {code}: the snapshot is damaged, or \
         from {source}"
    ))
}

/// Reads the content of a record of the type `code`, and converts it to any number of rows.
fn read_record(
    code: u8,
    decoder: &mut Decoder<'_>,
    contents: &mut Contents,
) -> io::Result<Vec<Row>> {
    let acl_kind = AclKind::ALL
        .into_iter()
        .find(|kind| acl::code(*kind) == code);
    if let Some(kind) = acl_kind {
        let Some(row) = acl::read(kind, decoder)? else {
            contents.count_left_out("legacy ACL tokens", NO_LEGACY);
            return Ok(Vec::new());
        };
        return Ok(vec![row]);
    }
    Ok(match code {
        // Of the indexes that Consul saves, only that of the ACL bootstrap is restored.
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
            let is_local = peer.is_none_or(str::is_empty);
            if is_local {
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
