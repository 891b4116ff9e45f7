//! One configuration entry, from what a client sends to its row and back.
//!
//! Source of the messages: recordings config_entry/, random/config_entry*.

mod gateways;
mod routing;
mod schema;
pub mod support;
mod validate;

use serde_json::Value;
use sha2::{Digest, Sha256};
use tribune_state::{Index, Secret};

pub(crate) use self::routing::share;
use self::schema::Reader;
pub use self::schema::is_kind;
pub(crate) use self::validate::validate;
use crate::fields::or;
use crate::{EntryRow, Fields, intention, kind, require};

/// Reads an entry that a client has sent. Its fields get their usual spelling, and their defaults.
///
/// # Errors
/// If its kind or a field is unknown, or a value has the wrong type.
pub fn decode(sent: &Value) -> Result<EntryRow, String> {
    require!(
        !sent.is_array(),
        "'' expected type 'map[string]interface {{}}', got unconvertible type '[]interface {{}}'"
    );
    let kind = sent.get("Kind").or(sent.get("kind"));
    let kind = kind.ok_or("Payload does not contain a kind/Kind key at the top level")?.text("");
    let (row, unknown) = decode_as(kind, sent)?;
    listed(&unknown).map(|()| row)
}

/// The same for a known kind. Unknown fields are left out, and returned as messages.
///
/// # Errors
/// If the kind is unknown, or a value has the wrong type.
pub fn decode_as(kind: &str, sent: &Value) -> Result<(EntryRow, Vec<String>), String> {
    require!(is_kind(kind), "invalid config entry kind: {kind}");
    let mut reader = Reader::default();
    let mut fields = reader.read(kind, sent, "");
    reader.mistyped.truncate(ERRORS_MAX);
    require!(
        reader.mistyped.is_empty(),
        "decoding failed due to the following error(s):\n\n{}",
        reader.mistyped.join("\n")
    );
    fields.set("Kind", kind.into());
    add_defaults(kind, &mut fields);
    Ok((row(&Reader::default().read(kind, &fields, "")), reader.unknown))
}

/// An error names so many mistakes.
const ERRORS_MAX: usize = 20;

/// Fails with a list of these errors, if there are any.
pub(crate) fn listed(errors: &[String]) -> Result<(), String> {
    let lines: String = errors.iter().take(ERRORS_MAX).map(|it| format!("\t* {it}\n")).collect();
    let (count, plural) = (errors.len(), if errors.len() == 1 { "" } else { "s" });
    require!(errors.is_empty(), "{count} error{plural} occurred:\n{lines}");
    Ok(())
}

pub(crate) fn row(fields: &Value) -> EntryRow {
    let kind = fields.text("Kind");
    let name = if kind == kind::MESH { kind } else { fields.text("Name") };
    let mut links = Vec::new();
    match kind {
        kind::INTENTIONS => collect(fields.at("Sources"), "Name", &mut links),
        kind::INGRESS => collect(fields.at("Listeners"), "Name", &mut links),
        kind::TERMINATING => collect(fields.at("Services"), "Name", &mut links),
        kind::ROUTER | kind::SPLITTER | kind::RESOLVER => collect(fields, "Service", &mut links),
        _ => {}
    }
    links.sort();
    links.dedup();
    let (json, create_index, modify_index) = (Secret::new(fields.to_string()), Index(0), Index(0));
    EntryRow {
        kind: kind.to_owned(),
        name: name.to_owned(),
        json,
        links,
        addresses: Vec::new(),
        create_index,
        modify_index,
    }
}

/// Finds the outermost fields with a name, outside the maps whose keys users choose.
fn collect(value: &Value, name: &str, found: &mut Vec<String>) {
    if let Some(text) = value.get(name).and_then(Value::as_str) {
        return found.push(text.to_owned());
    }
    let fields =
        value.pairs("").into_iter().filter(|(key, _)| !["Meta", "Add", "Set"].contains(key));
    fields.map(|(_, field)| field).chain(value.list("")).for_each(|it| collect(it, name, found));
}

fn add_defaults(kind: &str, fields: &mut Value) {
    let name = fields.text("Name").to_owned();
    match kind {
        kind::DEFAULTS => fields.set("Protocol", fields.text("Protocol").to_lowercase().into()),
        kind::PROXY_DEFAULTS => fields.set("Name", or(&name, kind::GLOBAL).into()),
        kind::ROUTER => items(fields, "/Routes")
            .iter_mut()
            .for_each(|route| upper_methods(route, "/Match/HTTP/Methods")),
        kind::INTENTIONS => {
            let sources = items(fields, "/Sources");
            for source in &mut *sources {
                source.set("Precedence", intention::precedence(source.text("Name"), &name).into());
                source.set("Type", or(source.text("Type"), "consul").into());
                items(source, "/Permissions")
                    .iter_mut()
                    .for_each(|it| upper_methods(it, "/HTTP/Methods"));
            }
            sources.sort_by_key(|source| source.text("Name") == crate::WILDCARD);
        }
        kind::INGRESS | "api-gateway" => {
            for listener in items(fields, "/Listeners") {
                listener
                    .set("Protocol", or(listener.text("Protocol"), "tcp").to_lowercase().into());
            }
        }
        "jwt-provider" if !fields.has("ClockSkewSeconds") => {
            fields.set("ClockSkewSeconds", 30.into())
        }
        _ => {}
    }
    // Nothing serves such an entry, whatever its sender says.
    if fields.has("Status") {
        fields.set("Status", Value::Null);
    }
}

fn items<'a>(value: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    value.pointer_mut(pointer).and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
}

fn upper_methods(value: &mut Value, pointer: &str) {
    items(value, pointer).iter_mut().for_each(|it| *it = it.text("").to_uppercase().into());
}

/// An entry as the API returns it.
pub fn shown(row: &EntryRow) -> Value {
    let (mut fields, hash) = (row.fields(), Sha256::digest(row.json.expose()));
    fields.set("Hash", u64::from_be_bytes(hash.first_chunk().copied().unwrap_or_default()).into());
    with_indexes(fields, row)
}

/// An entry as Consul's snapshots have it.
pub fn archived(row: &EntryRow) -> Value {
    let mut reader = Reader { writes_nanos: true, ..Reader::default() };
    with_indexes(reader.read(&row.kind, &row.fields(), ""), row)
}

pub(crate) fn with_indexes(mut fields: Value, row: &EntryRow) -> Value {
    fields.set("CreateIndex", row.create_index.0.into());
    fields.set("ModifyIndex", row.modify_index.0.into());
    fields
}
