//! Collects the entries of the page: every key that has an effect, and every block around one.

use serde_json::Value as Json;

use super::blocks::{self, BlockKey};
use crate::keys_and_defaults::{KeyType, Row, find, parse, rows};

/// What the page says about one key.
pub struct Entry {
    pub key: &'static str,
    pub doc: &'static str,
    /// The type, the default and so on, each with its label. The values are Markdown.
    pub facts: Vec<(&'static str, String)>,
}

/// Returns all entries, with each block before its keys.
pub fn all() -> Vec<Entry> {
    let mut entries: Vec<Entry> = blocks::groups().iter().map(of_group).collect();
    for row in rows().filter(|row| row.used && row.alias_of.is_none()) {
        entries.push(of_row(row));
        let inner_keys = blocks::inner_keys().filter(|inner| is_inside(inner.key, row.key));
        entries.extend(inner_keys.map(|inner| of_inner_key(inner, row)));
    }
    entries
}

/// Whether `key` is in `block`, at any depth.
pub fn is_inside(key: &str, block: &str) -> bool {
    key.strip_prefix(block)
        .is_some_and(|rest| rest.starts_with('.'))
}

fn of_group(group: &BlockKey) -> Entry {
    Entry {
        key: group.key,
        doc: group.doc,
        facts: vec![("Type", group.type_name.to_owned())],
    }
}

fn of_row(row: &Row) -> Entry {
    let mut facts = vec![("Type", type_of(row)), ("Default", default_of(row))];
    if let Some(default) = row.dev_default {
        facts.push(("With `-dev`", literal(row.kind, default)));
    }
    if let Some(flag) = row.flag {
        facts.push(("Flag", format!("`-{flag}`")));
    }
    facts.push(reload_fact(row));
    Entry {
        key: row.key,
        doc: row.doc,
        facts,
    }
}

/// `block` is the row that contains the key. A reload applies all of its keys, or none.
fn of_inner_key(inner: &BlockKey, block: &Row) -> Entry {
    let mut facts = vec![("Type", inner.type_name.to_owned())];
    if !inner.default.is_empty() {
        facts.push(("Default", inner.default.to_owned()));
    }
    facts.push(reload_fact(block));
    Entry {
        key: inner.key,
        doc: inner.doc,
        facts,
    }
}

fn reload_fact(row: &Row) -> (&'static str, String) {
    let answer = if row.reloadable { "yes" } else { "no" };
    ("Reload", answer.to_owned())
}

fn type_of(row: &Row) -> String {
    if !row.choices.is_empty() {
        let choices = row.choices.split(", ");
        let choices: Vec<String> = choices.map(|choice| literal(row.kind, choice)).collect();
        return format!("one of {}", choices.join(", "));
    }
    let name = match row.kind {
        KeyType::Bool => "boolean",
        KeyType::Int | KeyType::Count | KeyType::Bytes => "integer",
        KeyType::Float => "number",
        KeyType::Text | KeyType::Level => "string",
        KeyType::Path => "path",
        KeyType::Secret => "string (secret)",
        KeyType::Duration => "duration",
        KeyType::List => "list of strings",
        KeyType::Cidrs => "list of networks",
        KeyType::Map => "map of strings",
        KeyType::Durations => "map of durations",
        KeyType::Object => "block",
        KeyType::Objects | KeyType::Services | KeyType::Checks => "block or list of blocks",
    };
    name.to_owned()
}

fn default_of(row: &Row) -> String {
    if !row.default.is_empty() {
        return literal(row.kind, row.default);
    }
    if let Some(inherited) = tls_default_key(row.key) {
        return format!("`{inherited}`");
    }
    let phrase = match row.key {
        "node_name" => "the host name",
        "node_id" => "generated",
        "primary_datacenter" => "`datacenter`",
        "advertise_addr" | "serf_lan" | "serf_wan" => "`bind_addr`",
        "advertise_addr_wan" => "`advertise_addr`",
        "advertise_addr_ipv4" => "`advertise_addr`, if that is IPv4",
        "advertise_addr_ipv6" => "`advertise_addr`, if that is IPv6",
        "advertise_addr_wan_ipv4" => "`advertise_addr_wan`, or else `advertise_addr_ipv4`",
        "advertise_addr_wan_ipv6" => "`advertise_addr_wan`, or else `advertise_addr_ipv6`",
        "ports.grpc_tls" => "`8503` on a server, off on a client agent",
        "leave_on_terminate" => "`false` on a server, `true` on a client agent",
        "skip_leave_on_interrupt" => "`true` on a server, `false` on a client agent",
        "default_intention_policy" => "`acl.default_policy` with access control, or else allow",
        "tls.defaults.tls_cipher_suites" | "tls.defaults.tls_ecdh_curves" => "all supported",
        key if is_inside(key, "addresses") => "`client_addr`",
        key if is_inside(key, "unix_sockets") => "as for other files of the process",
        _ => "none",
    };
    phrase.to_owned()
}

/// For a key such as `tls.https.ca_file`, returns the key in `tls.defaults` that it overrides.
fn tls_default_key(key: &str) -> Option<&'static str> {
    let (block, name) = key.strip_prefix("tls.")?.split_once('.')?;
    if block == "defaults" {
        return None;
    }
    find(&format!("tls.defaults.{name}")).map(|row| row.key)
}

/// Returns a value as a file spells it, in backticks.
fn literal(kind: KeyType, text: &str) -> String {
    match parse(kind, text).unwrap() {
        Some(Json::String(_)) => format!("`\"{text}\"`"),
        _ => format!("`{text}`"),
    }
}
