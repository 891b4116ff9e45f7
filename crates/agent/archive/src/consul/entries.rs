//! Configuration entries in MessagePack, as both Consul's archives and its agents have them.
//!
//! Invariant: an intention is read whole, or not at all.

use std::io;

use serde_json::{Value, json};
use tribune_mesh_model::entry::{self, Entry, ProxyDefaults, read_row};
use tribune_mesh_model::{EntryRow, kind};

use super::CONFIG_ENTRY;
use super::msgpack::{Decoder, put, put_bytes, put_time};
use crate::error::invalid;

/// The fields of the mesh's records that hold a time.
pub(super) const TIMES: &[&str] = &[
    "CreatedAt",
    "UpdatedAt",
    "LegacyCreateTime",
    "LegacyUpdateTime",
    "NotBefore",
    "NotAfter",
    "RotatedOutAt",
];

/// A write of one entry. In an archive, it has no condition.
pub struct EntryRequest {
    /// Without the fields that Tribune does not know.
    pub entry: Entry,
    /// The index that the stored entry must have.
    pub condition: Option<u64>,
    pub(super) create_index: u64,
    pub(super) modify_index: u64,
}

impl EntryRequest {
    /// Reads two values: the kind, and a map with the rest.
    ///
    /// # Errors
    /// If the bytes are damaged, Tribune has no such kind, a value has the wrong type, or an
    /// intention has an unknown field.
    pub fn decode(mut bytes: &[u8]) -> io::Result<EntryRequest> {
        let kind = read_kind(&mut bytes)?;
        let mut decoder = Decoder::new(&mut bytes);
        decoder.times = TIMES;
        let mut fields = Value::Null;
        let mut is_conditional = false;
        for _ in 0..decoder.map()? {
            match &*decoder.bytes()? {
                b"Entry" => fields = decoder.embedded()?,
                b"Op" => {
                    is_conditional = matches!(&*decoder.bytes()?, b"upsert-cas" | b"delete-cas");
                }
                _ => drop(decoder.value()?),
            }
        }
        let (entry, unknown_keys) = Entry::decode_as(&kind, &fields).map_err(invalid)?;
        if kind == kind::INTENTIONS
            && let Some(key) = unknown_keys.iter().find(|key| key.path.contains("Sources"))
        {
            return Err(invalid(key.to_string()));
        }
        let index = |name| fields.get(name).and_then(Value::as_u64).unwrap_or_default();
        let create_index = index("CreateIndex");
        let modify_index = index("ModifyIndex");
        let condition = is_conditional.then_some(modify_index);
        Ok(EntryRequest {
            entry,
            condition,
            create_index,
            modify_index,
        })
    }
}

/// Reads the first value of an [`EntryRequest`], which must be one of Consul's kinds.
pub(super) fn read_kind(bytes: &mut &[u8]) -> io::Result<String> {
    let kind = String::from_utf8_lossy(&Decoder::new(bytes).bytes()?).into_owned();
    if !tribune_api::connect::ENTRY_KINDS.contains(&kind.as_str()) {
        return Err(invalid(format!(
            "unknown kind of configuration entry \"{kind:.64}\""
        )));
    }
    Ok(kind)
}

/// Appends an entry as one value: a map, which is wrapped in a string for `proxy-defaults`.
///
/// # Errors
/// If Consul has no such kind.
pub fn put_entry(out: &mut Vec<u8>, row: &EntryRow) -> io::Result<()> {
    let mut fields = json!(entry::archived(row).map_err(invalid)?);
    if row.kind != kind::PROXY_DEFAULTS {
        return put_with_times(out, &fields);
    }
    if let Some(fields) = fields.as_object_mut() {
        let protocol = read_row::<ProxyDefaults>(row).protocol();
        fields.insert("Protocol".to_owned(), protocol.as_str().into());
    }
    let mut wrapped = Vec::new();
    put_with_times(&mut wrapped, &fields)?;
    put_bytes(out, &wrapped)
}

/// Appends the record of an entry to an archive.
pub(super) fn put_record(out: &mut Vec<u8>, row: &EntryRow) -> io::Result<()> {
    let mut record = Vec::new();
    put_bytes(&mut record, row.kind.as_bytes())?;
    rmp::encode::write_map_len(&mut record, 1)?;
    put_bytes(&mut record, b"Entry")?;
    put_entry(&mut record, row)?;
    out.push(CONFIG_ENTRY);
    put_bytes(out, &record)
}

pub(super) fn put_with_times(out: &mut Vec<u8>, value: &Value) -> io::Result<()> {
    let Value::Object(fields) = value else {
        return put(out, value);
    };
    rmp::encode::write_map_len(out, fields.len().try_into().map_err(invalid)?)?;
    for (name, value) in fields {
        put_bytes(out, name.as_bytes())?;
        match value {
            Value::String(text) if TIMES.contains(&name.as_str()) => put_time(out, text)?,
            Value::Array(sources) if name == "Sources" => {
                rmp::encode::write_array_len(out, sources.len().try_into().map_err(invalid)?)?;
                sources
                    .iter()
                    .try_for_each(|source| put_with_times(out, source))?;
            }
            value => put(out, value)?,
        }
    }
    Ok(())
}
