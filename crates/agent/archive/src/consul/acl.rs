//! Tokens, policies and so on in Consul's archives. They have the fields of the API, but times
//! and hashes are bytes, and durations are numbers.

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

/// The index row that says that the first management token exists.
pub(super) const BOOTSTRAP: &str = "acl-token-bootstrap";
const TIMES: [&str; 2] = ["CreateTime", "ExpirationTime"];

pub(super) fn code(kind: AclKind) -> u8 {
    match kind {
        AclKind::Token => 17,
        AclKind::Policy => 19,
        AclKind::Role => 23,
        AclKind::BindingRule => 25,
        AclKind::Method => 27,
    }
}

/// The rules of a policy are not parsed yet. None for a token with rules of its own, which are
/// older than Consul 1.4.
pub(super) fn read(kind: AclKind, decoder: &mut Decoder<'_>) -> io::Result<Option<Row>> {
    let mut fields = Map::new();
    for _ in 0..decoder.map()? {
        let name = String::from_utf8_lossy(&decoder.bytes()?).into_owned();
        let value = if TIMES.contains(&name.as_str()) {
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
    row.token()
        .map_or(Ok(()), |token| require(token.secret.expose(), "the secret"))?;
    Ok(Some(Row::Acl(Arc::new(row))))
}

pub(super) fn write(out: &mut Vec<u8>, row: &AclRow) -> io::Result<()> {
    // Only JSON has this name in lower case. Within a string, its quotes would be escaped.
    let text = Value::from(row)
        .to_string()
        .replace("Variables\":{\"name\"", "Variables\":{\"Name\"")
        .replace("BindVars\":{\"name\"", "BindVars\":{\"Name\"");
    let fields: Map<String, Value> = serde_json::from_str(&text)?;
    out.push(code(row.kind()));
    rmp::encode::write_map_len(out, fields.len().try_into().map_err(invalid)?)?;
    for (name, value) in fields {
        put_bytes(out, name.as_bytes())?;
        let text = value.as_str().unwrap_or_default();
        match name.as_str() {
            "Hash" => put_bytes(out, &decode_base64(text).map_err(invalid)?)?,
            "MaxTokenTTL" => put(
                out,
                &from_value::<GoDuration>(value, Unknown::Ignore)
                    .map_err(invalid)?
                    .0
                    .into(),
            )?,
            name if TIMES.contains(&name) => put_time(out, text)?,
            _ => put(out, &value)?,
        }
    }
    Ok(())
}
