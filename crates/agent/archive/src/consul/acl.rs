//! Reads and writes the ACL records of Consul's archives, such as tokens and policies. The records
//! have the fields of the HTTP API, but times and hashes are bytes, and durations are numbers.

use std::io;
use std::sync::Arc;

use serde_json::{Map, Value};
use tribune_api::acl as wire;
use tribune_api::decode::{Unknown, from_value, shared};
use tribune_api::duration::GoDuration;
use tribune_api::json::decode_base64;
use tribune_state::acl::{AclKind, AclRow};

use super::msgpack::{Decoder, put, put_bytes, put_time, time};
use super::rows::{decode, decode_with, require};
use crate::Row;
use crate::error::invalid;

/// The key of the `Index` record that shows that the first management token has been created.
pub(super) const BOOTSTRAP: &str = "acl-token-bootstrap";
/// The fields that hold a point in time.
const TIME_FIELDS: [&str; 2] = ["CreateTime", "ExpirationTime"];

/// Returns the byte that precedes each record of this kind in an archive.
pub(super) fn code(kind: AclKind) -> u8 {
    match kind {
        AclKind::Token => 17,
        AclKind::Policy => 19,
        AclKind::Role => 23,
        AclKind::BindingRule => 25,
        AclKind::Method => 27,
    }
}

/// Reads one ACL record, leaving the rules of a policy unparsed. Returns `None` for a legacy token
/// with embedded rules, a format from before Consul 1.4.
pub(super) fn read(kind: AclKind, decoder: &mut Decoder<'_>) -> io::Result<Option<Row>> {
    let mut fields = Map::new();
    let field_count = decoder.map()?;
    for _ in 0..field_count {
        let name = String::from_utf8_lossy(&decoder.bytes()?).into_owned();
        let value = if TIME_FIELDS.contains(&name.as_str()) {
            time(&decoder.bytes()?)?.to_string().into()
        } else {
            decoder.value()?
        };
        fields.insert(name, value);
    }
    fields.remove("Hash");
    if kind == AclKind::Token && fields.get("Rules").is_some_and(|rules| rules != "") {
        return Ok(None);
    }
    let row: AclRow = match kind {
        AclKind::Token => decode_with(fields.into(), shared::token_from_value)?.into(),
        AclKind::Policy => decode_with(fields.into(), shared::policy_from_value)?.into(),
        AclKind::Role => decode::<wire::Role>(fields.into())?.into(),
        AclKind::BindingRule => decode::<wire::BindingRule>(fields.into())?.into(),
        AclKind::Method => decode::<wire::AuthMethod>(fields.into())?.into(),
    };
    require(&row.id, "the id")?;
    if let Some(token) = row.token() {
        require(token.secret.expose(), "the secret")?;
    }
    Ok(Some(Row::Acl(Arc::new(row))))
}

/// Appends one ACL record to `out`: its type byte, and then its fields as a MessagePack map.
pub(super) fn write(out: &mut Vec<u8>, row: &AclRow) -> io::Result<()> {
    // The JSON API spells the field `name` in lower case, but archives spell it `Name`. Replacing
    // text is safe here: inside a string value, the quotes of the pattern would be escaped.
    let json = Value::from(row)
        .to_string()
        .replace("Variables\":{\"name\"", "Variables\":{\"Name\"")
        .replace("BindVars\":{\"name\"", "BindVars\":{\"Name\"");
    let fields: Map<String, Value> = serde_json::from_str(&json)?;
    out.push(code(row.kind()));
    rmp::encode::write_map_len(out, fields.len().try_into().map_err(invalid)?)?;
    for (name, value) in fields {
        put_bytes(out, name.as_bytes())?;
        let text = value.as_str().unwrap_or_default();
        match name.as_str() {
            "Hash" => put_bytes(out, &decode_base64(text).map_err(invalid)?)?,
            "MaxTokenTTL" => {
                let ttl: GoDuration = from_value(value, Unknown::Ignore).map_err(invalid)?;
                put(out, &ttl.0.into())?;
            }
            name if TIME_FIELDS.contains(&name) => put_time(out, text)?,
            _ => put(out, &value)?,
        }
    }
    Ok(())
}
