//! Reads the records of Consul. An unknown one is an error, since it may hold data.
//!
//! Invariant: no error quotes a value of a record that is left out: those have the secrets.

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

/// The types of Consul Enterprise begin here.
const ENTERPRISE: u8 = 64;

pub(crate) fn read(
    state: &mut dyn BufRead,
    contents: &mut Contents,
    visit: &mut dyn FnMut(Row) -> io::Result<()>,
) -> io::Result<()> {
    let header = Decoder::new(state).value().and_then(expect_map);
    header.map_err(|why| invalid(format!("the header of state.bin: {why}")))?;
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
        let failed = |why| invalid(format!("record {number} of state.bin ({name}): {why}"));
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
        if let Some((what, why)) = left_out {
            contents.count_left_out(what, why);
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
        let row = acl::read(kind, decoder)?;
        if row.is_none() {
            contents.count_left_out("legacy ACL tokens", NO_LEGACY);
        }
        return Ok(Vec::from_iter(row));
    }
    Ok(match code {
        INDEX => {
            let record = decoder.value()?;
            let index = record
                .get("Key")
                .filter(|key| *key == acl::BOOTSTRAP)
                .and(record.get("Value"));
            index
                .and_then(Value::as_u64)
                .map(|index| Row::AclBootstrap(Index(index)))
                .into_iter()
                .collect::<Vec<_>>()
        }
        REGISTER => {
            let record = expect_map(decoder.value()?)?;
            if record
                .get("PeerName")
                .and_then(Value::as_str)
                .is_none_or(str::is_empty)
            {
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

        _ => decoder.value().map(|_| Vec::new())?,
    })
}

fn expect_map(value: Value) -> io::Result<Value> {
    if value.is_object() {
        Ok(value)
    } else {
        Err(invalid("it is not a map"))
    }
}
