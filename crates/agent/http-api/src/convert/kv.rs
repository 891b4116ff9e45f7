//! Encodes KV entries as JSON, in three ways. `pair` copies a row into the API's type `KvPair`.
//! `RowJson` avoids that copy, and `rows_json` is the fastest way to encode a compact list.
//!
//! Invariant: every encoder here produces the same bytes for a row as serialising its `KvPair`.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use serde::ser::{Serialize, SerializeStruct, Serializer};
use tribune_api::json::{Base64, append_json};
use tribune_api::kv::KvPair;
use tribune_state::kv::KvRow;

pub fn pair(row: &KvRow) -> KvPair {
    KvPair {
        lock_index: row.lock().lock_index,
        key: String::from_utf8_lossy(row.key()).into_owned(),
        flags: row.flags(),
        value: Base64(Bytes::copy_from_slice(row.value())),
        session: row.session().map(|id| id.to_string()).unwrap_or_default(),
        create_index: row.create_index.0,
        modify_index: row.modify_index.0,
    }
}

/// The initial size of the output buffer, which is enough for the JSON of most rows.
const JSON_BYTES_USUAL: usize = 512;

/// Encodes rows as a compact JSON list, like a list of [`RowJson`]. The field names are written by
/// hand, because serde would scan each for characters to escape, which takes longer than encoding
/// a short value.
///
/// # Errors
/// If a field cannot be serialised.
pub fn rows_json(rows: &[Arc<KvRow>]) -> serde_json::Result<Vec<u8>> {
    let mut json = Vec::with_capacity(JSON_BYTES_USUAL);
    json.push(b'[');
    for (position, row) in rows.iter().enumerate() {
        if position > 0 {
            json.push(b',');
        }
        let lock = row.lock();
        json.extend_from_slice(br#"{"LockIndex":"#);
        append_json(&mut json, &lock.lock_index)?;
        json.extend_from_slice(br#","Key":"#);
        append_json(&mut json, &*String::from_utf8_lossy(row.key()))?;
        json.extend_from_slice(br#","Flags":"#);
        append_json(&mut json, &row.flags())?;
        json.extend_from_slice(br#","Value":"#);
        append_json(&mut json, &BytesJson(row.value()))?;
        if let Some(session) = lock.session {
            json.extend_from_slice(br#","Session":"#);
            append_json(&mut json, session.to_string().as_str())?;
        }
        json.extend_from_slice(br#","CreateIndex":"#);
        append_json(&mut json, &row.create_index.0)?;
        json.extend_from_slice(br#","ModifyIndex":"#);
        append_json(&mut json, &row.modify_index.0)?;
        json.push(b'}');
    }
    json.push(b']');
    Ok(json)
}

/// Serialises a row like its `KvPair`, but without copying its value.
pub struct RowJson<'a>(pub &'a KvRow);

impl Serialize for RowJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let row = self.0;
        let key: Cow<'_, str> = String::from_utf8_lossy(row.key());
        let field_count = 7;
        let mut fields = serializer.serialize_struct("KvPair", field_count)?;
        fields.serialize_field("LockIndex", &row.lock().lock_index)?;
        fields.serialize_field("Key", &key)?;
        fields.serialize_field("Flags", &row.flags())?;
        fields.serialize_field("Value", &BytesJson(row.value()))?;
        if let Some(session) = row.session() {
            fields.serialize_field("Session", &session.to_string())?;
        }
        fields.serialize_field("CreateIndex", &row.create_index.0)?;
        fields.serialize_field("ModifyIndex", &row.modify_index.0)?;
        fields.end()
    }
}

/// Bytes that Tribune's JSON encoder writes as base64, without scanning them for escapes.
struct BytesJson<'a>(&'a [u8]);

impl Serialize for BytesJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

#[cfg(test)]
mod tests {
    use tribune_api::json::{Layout, to_json};
    use tribune_state::kv::Lock;
    use tribune_state::{Index, SessionId, Tenancy};

    use super::*;

    fn row(key: &[u8], value: &[u8]) -> KvRow {
        KvRow::new(Tenancy::default(), key, value, 7, Lock::default(), Index(3))
    }

    #[test]
    fn a_row_has_the_json_of_the_api_type() {
        let lock = Lock {
            session: Some(SessionId(uuid::Uuid::nil())),
            lock_index: 4,
        };
        let locked = KvRow::new(
            Tenancy::default(),
            "café".as_bytes(),
            b"1",
            7,
            lock,
            Index(3),
        );
        let rows = [row(b"a<\xff", b""), locked].map(Arc::new);
        let pairs = rows.each_ref().map(|row| pair(row));
        assert_eq!(rows_json(&rows).unwrap(), to_json(&pairs, Layout::Compact));
        for (row, pair) in rows.iter().zip(pairs) {
            let printed = to_json(&RowJson(row), Layout::Pretty);
            assert_eq!(printed, to_json(&pair, Layout::Pretty));
        }
    }
}
