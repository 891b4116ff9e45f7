//! Reads the mesh's records in Consul's archives, and writes those of the built-in CA.
//!
//! Invariant: an intention is read whole, or the archive is refused.

use std::io;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tribune_api::decode::{Unknown, from_value};
use tribune_api::duration::GoDuration;
use tribune_api::json::decode_base64;
use tribune_api::time::GoTime;
use tribune_mesh_model::EntryRow;
use tribune_mesh_model::entry::{Entry, ServiceIntentions};
use tribune_mesh_model::intention::ApiIntention;
use tribune_mesh_model::settings::RawConfig;
use tribune_ordering::Order as _;
use tribune_sorted::SortedMap;
use tribune_state::backup::Row;
use tribune_state::connect::{CaRoot, MeshCa};
use tribune_state::{Index, Secret};

use super::entries::{EntryRequest, TIMES, put_with_times, read_kind};
use super::msgpack::{Decoder, put};
use super::{CA_CONFIG, CA_KEY, CA_ROOT, CONFIG_ENTRY, INTENTION};
use crate::Contents;
use crate::error::invalid;

/// Consul's default.
const LEAF_TTL: GoDuration = GoDuration::from_secs(72 * 3600);
/// A setting that Consul ignores but keeps. It has the id of the root whose key and certificate an
/// export has added to the settings, so that they do not count as an operator's own later on.
const EXPORTED_ROOT: &str = "ExportedRootID";
const ROOT_SETTINGS: [&str; 2] = ["PrivateKey", "RootCert"];
const OTHER_CA: &str = "the cluster keeps its own CA: only a primary's built-in one with a P-256 \
                        key is taken over";

/// The records that make rows only together.
#[derive(Default)]
pub(super) struct MeshRecords {
    /// Intentions in the format of Consul 1.8, by destination.
    intentions: SortedMap<String, Vec<ApiIntention>>,
    roots: Vec<RootRecord>,
    keys: Vec<KeyRecord>,
    config: ConfigRecord,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RootRecord {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    serial_number: u64,
    #[serde(rename = "SigningKeyID")]
    signing_key_id: String,
    external_trust_domain: String,
    not_before: GoTime,
    not_after: GoTime,
    root_cert: String,
    intermediate_certs: Vec<String>,
    /// Consul stops trusting a root once all its leaves have expired.
    rotated_out_at: GoTime,
    active: bool,
    private_key_type: String,
    private_key_bits: u32,
    create_index: u64,
    modify_index: u64,
}

/// The state of Consul's built-in provider. The settings of a CA may have the same fields.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct KeyRecord {
    private_key: String,
    root_cert: String,
    intermediate_cert: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ConfigRecord {
    #[serde(rename = "ClusterID")]
    cluster_id: String,
    provider: String,
    /// The settings that are there only for Consul, which skips this field. The API must not show
    /// them.
    added_by_tribune: Vec<String>,
    config: RawConfig,
}

impl ConfigRecord {
    fn leaf_ttl_s(&self) -> i64 {
        let given = self
            .config
            .get("LeafCertTTL")
            .and_then(|text| text.as_str()?.parse().ok());
        given.unwrap_or(LEAF_TTL).to_std().as_secs().cast_signed()
    }
}

struct Indexes {
    create_index: u64,
    modify_index: u64,
}

fn typed<T: DeserializeOwned + Default>(record: Value) -> io::Result<T> {
    from_value(record, Unknown::Ignore).map_err(invalid)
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
            INTENTION => {
                let intention = ApiIntention::decode(&record).map_err(invalid)?;
                let destination = intention.destination_name.to_lowercase();
                self.intentions
                    .entry(destination)
                    .or_default()
                    .push(intention);
            }
            CA_ROOT => self.roots.push(typed(record)?),
            CA_KEY => self.keys.push(typed(record)?),
            _ => self.config = typed(record)?,
        }
        Ok(Vec::new())
    }

    pub fn finish(self, contents: &mut Contents) -> Vec<Row> {
        let mut rows = self.authority().unwrap_or_default();
        if rows.is_empty() {
            self.roots
                .iter()
                .for_each(|_| contents.count_left_out(crate::CA_ROOTS, OTHER_CA));
        }
        for all in self.intentions.into_values() {
            let ApiIntention {
                destination_name,
                create_index,
                modify_index,
                ..
            } = all.first().cloned().unwrap_or_default();
            let sources = all.into_iter().map(ApiIntention::into_source).collect();
            let entry =
                Entry::from(ServiceIntentions::new(&destination_name, sources)).with_defaults();
            rows.push(entry_row(
                &entry,
                Indexes {
                    create_index,
                    modify_index,
                },
            ));
        }
        rows
    }

    fn authority(&self) -> Option<Vec<Row>> {
        let active = self.roots.iter().find(|root| root.active)?;
        let of_settings = typed(self.config.config.clone().into()).ok();
        let is_of_root = |key: &&KeyRecord| {
            key.root_cert.trim() == active.root_cert.trim() && key.intermediate_cert.is_empty()
        };
        let key = &self
            .keys
            .iter()
            .chain(&of_settings)
            .find(is_of_root)?
            .private_key;
        let is_p256 = active.private_key_type == "ec" && active.private_key_bits == 256;
        if self.config.provider != "consul" || !is_p256 || cluster_id(&active.root_cert).is_none() {
            return None;
        }
        let mut earlier: Vec<_> = self.roots.iter().filter(|root| !root.active).collect();
        earlier.order_by_key(|root| root.create_index);
        let rotated_s = earlier
            .iter()
            .map(|root| seconds(root.rotated_out_at))
            .max();
        let earlier = earlier.into_iter().map(|root| root_row(root, ""));
        let mut rows: Vec<_> = earlier.chain([root_row(active, key)]).collect();
        let mut config = self.config.config.clone();
        config.retain(|name, _| !self.config.added_by_tribune.contains(name));
        if config
            .shift_remove(EXPORTED_ROOT)
            .is_some_and(|id| id == active.id)
        {
            config.retain(|name, _| !ROOT_SETTINGS.contains(&name.as_str()));
        }
        let ca = MeshCa {
            config: Some(Secret::new(Value::from(config).to_string())),
            earlier_leaves_end_s: rotated_s.map_or(0, |at_s| at_s + 2 * self.config.leaf_ttl_s()),
            cross_signed: active.intermediate_certs.concat(),
            ..MeshCa::default()
        };
        rows.push(Row::MeshCa(ca.into()));
        Some(rows)
    }
}

fn seconds(time: GoTime) -> i64 {
    (time.unix_ms().unwrap_or_default() / 1000).cast_signed()
}

fn root_row(root: &RootRecord, key: &str) -> Row {
    Row::CaRoot(Arc::new(CaRoot {
        id: root.id.clone(),
        name: root.name.clone(),
        serial_number: root.serial_number,
        signing_key_id: root.signing_key_id.clone(),
        not_before_s: seconds(root.not_before),
        not_after_s: seconds(root.not_after),
        root_cert: format!("{}\n", root.root_cert.trim()),
        signing_key: Secret::new(key.to_owned()),
        private_key_type: root.private_key_type.clone(),
        private_key_bits: root.private_key_bits,
        active: root.active,
        create_index: Index(root.create_index),
        modify_index: Index(root.modify_index),
    }))
}

fn read_entry(bytes: &[u8], contents: &mut Contents) -> io::Result<Vec<Row>> {
    let kind = &*read_kind(&mut { bytes })?;
    if !Entry::KINDS.contains(&kind)
        || ["bound-api-gateway", "sameness-group", "rate-limit"].contains(&kind)
    {
        contents.count_left_out(
            &format!("{kind} entries"),
            "Tribune does not have this kind",
        );
        return Ok(Vec::new());
    }
    let EntryRequest {
        entry,
        create_index,
        modify_index,
        ..
    } = EntryRequest::decode(bytes)?;
    Ok(vec![entry_row(
        &entry,
        Indexes {
            create_index,
            modify_index,
        },
    )])
}

fn entry_row(entry: &Entry, indexes: Indexes) -> Row {
    Row::Entry(Arc::new(EntryRow {
        create_index: Index(indexes.create_index),
        modify_index: Index(indexes.modify_index),
        ..entry.to_row()
    }))
}

/// The roots and the settings. Consul makes its own record of the key from the settings.
pub(super) fn write_authority(out: &mut Vec<u8>, rows: &[Row]) -> io::Result<()> {
    // An earlier root may have signed until a moment ago.
    let now_s = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let now = GoTime::from_unix_secs(now_s.cast_signed());
    let ca = rows
        .iter()
        .find_map(|row| {
            if let Row::MeshCa(ca) = row {
                Some(*ca.clone())
            } else {
                None
            }
        })
        .unwrap_or_default();
    for row in rows.iter().filter(|_| ca.primary.is_none()) {
        let Row::CaRoot(root) = row else { continue };
        let cluster = cluster_id(&root.root_cert).unwrap_or_default();
        out.push(CA_ROOT);
        let is_cross_signed = root.active && !ca.cross_signed.is_empty();
        let record = RootRecord {
            id: root.id.clone(),
            name: root.name.clone(),
            serial_number: root.serial_number,
            signing_key_id: root.signing_key_id.clone(),
            external_trust_domain: cluster.clone(),
            not_before: GoTime::from_unix_secs(root.not_before_s),
            not_after: GoTime::from_unix_secs(root.not_after_s),
            root_cert: root.root_cert.clone(),
            intermediate_certs: Vec::from_iter(is_cross_signed.then(|| ca.cross_signed.clone())),
            rotated_out_at: if root.active { GoTime::default() } else { now },
            active: root.active,
            private_key_type: root.private_key_type.clone(),
            private_key_bits: root.private_key_bits,
            create_index: root.create_index.0,
            modify_index: root.modify_index.0,
        };
        put_with_times(out, &json!(record))?;
        if root.active {
            out.push(CA_CONFIG);
            put(out, &json!(config_record(&ca, root, cluster)))?;
        }
    }
    Ok(())
}

fn config_record(ca: &MeshCa, root: &CaRoot, cluster_id: String) -> ConfigRecord {
    let stored = ca
        .config
        .as_ref()
        .and_then(|json| serde_json::from_str(json.expose()).ok());
    let own: RawConfig = stored.unwrap_or_default();
    let has = |name: &str| {
        own.get(name)
            .is_some_and(|value| !value.is_null() && value != "")
    };
    let added = ROOT_SETTINGS
        .into_iter()
        .filter(|name| !has(name) || !has("RootCert"));
    let added_by_tribune = added.map(str::to_owned).collect();
    let setting = |(name, text): (&str, &str)| (name.to_owned(), Value::from(text));
    let defaults = [("LeafCertTTL", "72h"), ("IntermediateCertTTL", "8760h")].map(setting);
    let pair = [
        ("PrivateKey", root.signing_key.expose().as_str()),
        ("RootCert", &root.root_cert),
    ]
    .map(setting);
    let mark = (!has("RootCert")).then(|| setting((EXPORTED_ROOT, &root.id)));
    let config = defaults
        .into_iter()
        .chain(own)
        .chain(pair)
        .chain(mark)
        .collect();
    ConfigRecord {
        cluster_id,
        provider: "consul".to_owned(),
        added_by_tribune,
        config,
    }
}

/// The id in the URI of a root.
fn cluster_id(pem: &str) -> Option<String> {
    let der = decode_base64(
        &pem.lines()
            .filter(|line| !line.starts_with('-'))
            .collect::<String>(),
    )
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
