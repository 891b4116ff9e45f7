//! Configuration entries, intentions and the built-in CA in Consul's archives.
//!
//! Invariant: an intention is read whole, or the archive is refused.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use serde_json::{Value, json};
use tribune_api::json::decode_base64;
use tribune_api::time::GoTime;
use tribune_mesh::{EntryRow, Fields, entry, intention, kind};
use tribune_state::backup::Row;
use tribune_state::connect::{CaRoot, MeshCa};
use tribune_state::{Index, Secret};

use super::msgpack::{Decoder, put, put_bytes};
use super::{CA_CONFIG, CA_KEY, CA_ROOT, CONFIG_ENTRY, INTENTION, SYSTEM_METADATA};
use crate::Contents;
use crate::error::invalid;

/// The fields of these records that hold a time.
const TIMES: &[&str] =
    &["CreatedAt", "UpdatedAt", "LegacyCreateTime", "LegacyUpdateTime", "NotBefore", "NotAfter"];
/// The settings that are there only for Consul, which skips this field. The API must not show them.
const ADDED: &str = "AddedByTribune";
const OTHER_CA: &str = "the cluster keeps its own CA: only a primary's built-in one with a P-256 \
                        key is taken over";

/// The records that make rows only together.
#[derive(Default)]
pub(super) struct MeshRecords {
    /// Intentions in the format of Consul 1.8, by destination.
    intentions: BTreeMap<String, Vec<Value>>,
    roots: Vec<Value>,
    keys: Vec<Value>,
    config: Value,
}

impl MeshRecords {
    pub fn read(
        &mut self,
        code: u8,
        decoder: &mut Decoder<'_>,
        contents: &mut Contents,
    ) -> io::Result<Vec<Row>> {
        if code == CONFIG_ENTRY {
            return read_entry(&decoder.bytes()?, contents);
        }
        decoder.times = TIMES;
        let record = decoder.value()?;
        match code {
            INTENTION => self
                .intentions
                .entry(record.text("DestinationName").to_lowercase())
                .or_default()
                .push(record),
            CA_ROOT => self.roots.push(record),
            CA_KEY => self.keys.push(record),
            _ => self.config = record,
        }
        Ok(Vec::new())
    }

    pub fn finish(self, contents: &mut Contents) -> io::Result<Vec<Row>> {
        let mut rows = self.authority().unwrap_or_default();
        if rows.is_empty() {
            self.roots.iter().for_each(|_| contents.count_left_out("CA roots", OTHER_CA));
        }
        for all in self.intentions.values() {
            let (first, sources) =
                (all.first().unwrap_or(&Value::Null), all.iter().map(intention::source_of));
            let sources: Value = sources.collect();
            let fields = json!({ "Name": first.text("DestinationName"), "Sources": sources });
            rows.push(entry_row(kind::INTENTIONS, &fields, first)?);
        }
        Ok(rows)
    }

    fn authority(&self) -> Option<Vec<Row>> {
        let active = self.roots.iter().find(|root| root.has("Active"))?;
        let is_of_root = |it: &&Value| {
            it.text("RootCert").trim() == active.text("RootCert").trim()
                && !it.has("IntermediateCert")
        };
        let key =
            self.keys.iter().chain([self.config.at("Config")]).find(is_of_root)?.text("PrivateKey");
        let is_p256 =
            active.text("PrivateKeyType") == "ec" && active.number("PrivateKeyBits") == 256;
        if self.config.text("Provider") != "consul"
            || !is_p256
            || cluster_id(active.text("RootCert")).is_none()
        {
            return None;
        }
        let earlier =
            self.roots.iter().filter(|root| !root.has("Active")).map(|root| root_row(root, ""));
        let mut rows = Vec::from_iter(earlier.chain([root_row(active, key)]));
        let mut config = self.config.at("Config").clone();
        for added in self.config.texts(ADDED) {
            config.as_object_mut()?.shift_remove(added);
        }
        let (config, cross_signed) =
            (Secret::new(config.to_string()), active.texts("IntermediateCerts").concat());
        rows.push(Row::MeshCa(
            MeshCa { config: Some(config), cross_signed, ..MeshCa::default() }.into(),
        ));
        Some(rows)
    }
}

fn root_row(root: &Value, key: &str) -> Row {
    let seconds = |name| {
        root.text(name).parse::<GoTime>().ok().and_then(GoTime::unix_ms).unwrap_or_default() / 1000
    };
    Row::CaRoot(Arc::new(CaRoot {
        id: root.text("ID").to_owned(),
        name: root.text("Name").to_owned(),
        serial_number: root.number("SerialNumber"),
        signing_key_id: root.text("SigningKeyID").to_owned(),
        not_before_s: seconds("NotBefore").cast_signed(),
        not_after_s: seconds("NotAfter").cast_signed(),
        root_cert: format!("{}\n", root.text("RootCert").trim()),
        signing_key: Secret::new(key.to_owned()),
        private_key_type: root.text("PrivateKeyType").to_owned(),
        private_key_bits: root.number("PrivateKeyBits").try_into().unwrap_or_default(),
        active: root.has("Active"),
        create_index: Index(root.number("CreateIndex")),
        modify_index: Index(root.number("ModifyIndex")),
    }))
}

/// An entry is a string that holds two values: its kind, and a request with its content.
fn read_entry(mut bytes: &[u8], contents: &mut Contents) -> io::Result<Vec<Row>> {
    let mut decoder = Decoder::new(&mut bytes);
    decoder.times = TIMES;
    let (kind, mut fields) = (String::from_utf8_lossy(&decoder.bytes()?).into_owned(), Value::Null);
    if !tribune_api::connect::ENTRY_KINDS.contains(&kind.as_str()) {
        return Err(invalid(format!("unknown kind of configuration entry \"{kind:.64}\"")));
    }
    for _ in 0..decoder.map()? {
        match &*decoder.bytes()? {
            b"Entry" => fields = decoder.embedded()?,
            _ => drop(decoder.value()?),
        }
    }
    if !entry::is_kind(&kind)
        || ["bound-api-gateway", "sameness-group", "rate-limit"].contains(&&*kind)
    {
        contents.count_left_out(&format!("{kind} entries"), "Tribune does not have this kind");
        return Ok(Vec::new());
    }
    Ok(vec![entry_row(&kind, &fields, &fields)?])
}

fn entry_row(kind: &str, fields: &Value, indexes: &Value) -> io::Result<Row> {
    let (row, unknown) = entry::decode_as(kind, fields).map_err(invalid)?;
    if kind == kind::INTENTIONS
        && let Some(why) = unknown.iter().find(|it| it.contains("Sources"))
    {
        return Err(invalid(why.clone()));
    }
    let [create_index, modify_index] =
        ["CreateIndex", "ModifyIndex"].map(|name| Index(indexes.number(name)));
    Ok(Row::Entry(Arc::new(EntryRow { create_index, modify_index, ..row })))
}

pub(super) fn write_entry(out: &mut Vec<u8>, row: &EntryRow) -> io::Result<()> {
    if kind::OWN.contains(&&*row.kind) {
        return Ok(());
    }
    if row.kind == kind::INTENTIONS { Ok(()) } else { put_entry(out, row) }
}

fn put_entry(out: &mut Vec<u8>, row: &EntryRow) -> io::Result<()> {
    let (mut fields, mut body, mut record) = (entry::archived(row), Vec::new(), Vec::new());
    if row.kind == kind::PROXY_DEFAULTS {
        fields.set("Protocol", fields.text("Config.protocol").into());
    }
    put_with_times(&mut body, &fields)?;
    put_bytes(&mut record, row.kind.as_bytes())?;
    rmp::encode::write_map_len(&mut record, 1)?;
    put_bytes(&mut record, b"Entry")?;
    match &*row.kind {
        kind::PROXY_DEFAULTS => put_bytes(&mut record, &body)?,
        _ => record.append(&mut body),
    }
    out.push(CONFIG_ENTRY);
    put_bytes(out, &record)
}

/// What follows all entries and roots. Consul makes its own record of the key from the settings.
pub(super) fn write_last(out: &mut Vec<u8>, rows: &[Row]) -> io::Result<()> {
    write_intentions(out, rows)?;
    let ca = rows
        .iter()
        .find_map(|row| if let Row::MeshCa(ca) = row { Some(*ca.clone()) } else { None })
        .unwrap_or_default();
    for row in rows.iter().filter(|_| ca.primary.is_none()) {
        let Row::CaRoot(root) = row else { continue };
        let cluster = cluster_id(&root.root_cert).unwrap_or_default();
        out.push(CA_ROOT);
        put_with_times(
            out,
            &json!({
                "ID": root.id,
                "Name": root.name,
                "SerialNumber": root.serial_number,
                "SigningKeyID": root.signing_key_id,
                "ExternalTrustDomain": cluster,
                "NotBefore": GoTime::from_unix_secs(root.not_before_s),
                "NotAfter": GoTime::from_unix_secs(root.not_after_s),
                "RootCert": root.root_cert,
                "Active": root.active,
                "PrivateKeyType": root.private_key_type,
                "PrivateKeyBits": root.private_key_bits,
                "CreateIndex": root.create_index,
                "ModifyIndex": root.modify_index,
            }),
        )?;
        if root.active {
            let mut config = json!({ "LeafCertTTL": "72h", "IntermediateCertTTL": "8760h" });
            let own: Value =
                ca.config.as_ref().and_then(|it| it.expose().parse().ok()).unwrap_or_default();
            own.pairs("").into_iter().for_each(|(name, value)| config.set(name, value.clone()));
            let is_added = |it: &&str| !own.has(it) || !own.has("RootCert");
            let added = Vec::from_iter(["PrivateKey", "RootCert"].into_iter().filter(is_added));
            config.set("PrivateKey", root.signing_key.expose().as_str().into());
            config.set("RootCert", root.root_cert.as_str().into());
            out.push(CA_CONFIG);
            let mut record = json!({ "ClusterID": cluster, "Provider": "consul", ADDED: added });
            record.set("Config", config);
            put(out, &record)?;
        }
    }
    Ok(())
}

/// If all have an id, they get the older form, which every version of Consul reads.
fn write_intentions(out: &mut Vec<u8>, rows: &[Row]) -> io::Result<()> {
    let rows = Vec::from_iter(rows.iter().filter_map(|row| match row {
        Row::Entry(row) if row.kind == kind::INTENTIONS => Some(row.clone()),
        _ => None,
    }));
    let all = Vec::from_iter(intention::Intention::all(&rows).iter().map(|it| it.shown()));
    if all.iter().all(|it| it.has("ID")) {
        for mut fields in all {
            fields.as_object_mut().map(|it| it.shift_remove("Hash"));
            out.push(INTENTION);
            put_with_times(out, &fields)?;
        }
        return Ok(());
    }
    rows.iter().try_for_each(|row| put_entry(out, row))?;
    out.push(SYSTEM_METADATA);
    put(out, &json!({ "Key": "intention-format", "Value": "config-entry" }))
}

fn put_with_times(out: &mut Vec<u8>, value: &Value) -> io::Result<()> {
    let fields = value.pairs("");
    rmp::encode::write_map_len(out, fields.len().try_into().map_err(invalid)?)?;
    for (name, value) in fields {
        put_bytes(out, name.as_bytes())?;
        match value {
            Value::String(text) if TIMES.contains(&name) => super::msgpack::put_time(out, text)?,
            Value::Array(sources) if name == "Sources" => {
                rmp::encode::write_array_len(out, sources.len().try_into().map_err(invalid)?)?;
                sources.iter().try_for_each(|source| put_with_times(out, source))?;
            }
            value => put(out, value)?,
        }
    }
    Ok(())
}

/// The id in the URI of a root.
fn cluster_id(pem: &str) -> Option<String> {
    let der = decode_base64(&pem.lines().filter(|line| !line.starts_with('-')).collect::<String>())
        .ok()?;
    Some(
        String::from_utf8_lossy(&der)
            .split_once("spiffe://")?
            .1
            .split_once(".consul")?
            .0
            .to_owned(),
    )
}
