//! The MessagePack encoding of configuration entries, used by Consul's archives and by its agents.
//!
//! Invariant: an intention (a rule on which service may call which) is either read with all of its
//! fields, or refused.

use std::io;

use serde_json::{Value, json};
use tribune_mesh_model::entry::{self, Entry, ProxyDefaults, read_row};
use tribune_mesh_model::{EntryRow, kind};

use super::CONFIG_ENTRY;
use super::msgpack::{Decoder, put, put_bytes, put_time};
use crate::error::invalid;

/// The names of the fields that hold a timestamp in service mesh records.
pub(super) const TIMES: &[&str] = &[
    "CreatedAt",
    "UpdatedAt",
    "LegacyCreateTime",
    "LegacyUpdateTime",
    "NotBefore",
    "NotAfter",
    "RotatedOutAt",
];

/// A request to write or delete one configuration entry. Consul's archives also store each entry as
/// a request of this type, without a check-and-set condition.
pub struct EntryRequest {
    /// The decoded entry, without the fields that Tribune does not know.
    pub entry: Entry,
    /// For a check-and-set request, the modify index that the stored entry must have.
    pub condition: Option<u64>,
    pub(super) create_index: u64,
    pub(super) modify_index: u64,
}

impl EntryRequest {
    /// Decodes a request from two MessagePack values: the entry's kind, and a map of other fields.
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
        let field_count = decoder.map()?;
        for _ in 0..field_count {
            match &*decoder.bytes()? {
                // The entry is either a map, or an encoded map that is wrapped in a string.
                b"Entry" => fields = decoder.embedded()?,
                b"Op" => {
                    is_conditional = matches!(&*decoder.bytes()?, b"upsert-cas" | b"delete-cas");
                }
                _ => drop(decoder.value()?),
            }
        }
        let (entry, unknown_keys) = Entry::decode_as(&kind, &fields).map_err(invalid)?;
        // `Sources` holds the intentions. Dropping a field there could change who has access.
        if kind == kind::INTENTIONS
            && let Some(key) = unknown_keys.iter().find(|key| key.path.contains("Sources"))
        {
            return Err(invalid(key.to_string()));
        }
        let read_index = |name| fields.get(name).and_then(Value::as_u64).unwrap_or_default();
        let create_index = read_index("CreateIndex");
        let modify_index = read_index("ModifyIndex");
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

/// Appends a configuration entry to `out`, encoded as a MessagePack map. Consul's format has one
/// more layer for `proxy-defaults`: the bytes of the encoded map are written as a MessagePack
/// string.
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
    let field_count = 1;
    rmp::encode::write_map_len(&mut record, field_count)?;
    put_bytes(&mut record, b"Entry")?;
    put_entry(&mut record, row)?;
    out.push(CONFIG_ENTRY);
    put_bytes(out, &record)
}

/// Appends a value like `put`, but encodes the timestamp fields of a map, and of the maps in its
/// `Sources`, in Go's binary format.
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
                for source in sources {
                    put_with_times(out, source)?;
                }
            }
            value => put(out, value)?,
        }
    }
    Ok(())
}
