//! Writes the configuration entries and intentions that a given version of Consul supports, and
//! reports what is lost.
//!
//! Invariant: no intention allows more in Consul than it did here.

use std::io;
use std::sync::Arc;

use ring::digest;
use serde_json::json;
use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{
    Action, Entry, HeaderPermission, IntentionSource, ServiceIntentions, read_row,
};
use tribune_mesh_model::intention::ApiIntention;
use tribune_mesh_model::{EntryRow, kind};
use tribune_mesh_rules::intention::Intention;

use super::entries::{put_record, put_with_times};
use super::msgpack::put;
use super::version::ConsulVersion;
use super::{INTENTION, SYSTEM_METADATA};

/// Appends the configuration entries to `out` as Consul records. Returns one sentence for each
/// entry, field or intention that had to be dropped or restricted because Consul `version` does not
/// support it.
pub(super) fn write(
    out: &mut Vec<u8>,
    rows: &[Arc<EntryRow>],
    version: ConsulVersion,
) -> io::Result<Vec<String>> {
    let mut losses = Vec::new();
    let mut intentions = Vec::new();
    for row in rows {
        let is_tribune_only = kind::OWN.contains(&&*row.kind);
        if is_tribune_only {
            continue;
        }
        let EntryRow { kind, name, .. } = &**row;
        if kind == kind::INTENTIONS {
            if let Some(supported) = restricted(row, version, &mut losses) {
                intentions.push(supported);
            }
        } else if version.has_kind(kind) {
            put_record(out, row)?;
            for field in ignored_fields(row, version) {
                losses.push(format!(
                    "{kind} {name:?} loses {field}: Consul {version} has no such field"
                ));
            }
        } else {
            losses.push(format!(
                "{kind} {name:?} is left out: Consul {version} has no such kind"
            ));
        }
    }
    write_intentions(out, &intentions, version)?;
    Ok(losses)
}

/// Returns the paths of the fields that are set in an entry, but that Consul `version` ignores.
fn ignored_fields(row: &EntryRow, version: ConsulVersion) -> Vec<String> {
    let mut ignored = Vec::new();
    if let Ok(entry) = Entry::parse(row.json.expose()) {
        let root_path = "";
        entry
            .as_field()
            .visit_fields(root_path, &mut |path, _key, _value| {
                if version.ignores_field(&row.kind, path) {
                    ignored.push(path.to_owned());
                }
            });
    }
    ignored
}

/// Restricts an intentions entry to what this version of Consul can enforce. Returns `None` if no
/// intention remains.
///
/// An intention with an unsupported condition becomes a denial, because Consul would otherwise
/// ignore the condition and allow too much. An intention for a service in a peer cluster is dropped
/// if this version has no cluster peering, because no such service can call.
fn restricted(
    row: &EntryRow,
    version: ConsulVersion,
    losses: &mut Vec<String>,
) -> Option<Arc<EntryRow>> {
    let entry = read_row::<ServiceIntentions>(row);
    let mut sources = Vec::new();
    for source in entry.sources.iter() {
        let label = format!("the intention {} => {}", source.name, entry.name);
        if !source.peer.is_empty() && version < ConsulVersion::PEERS {
            losses.push(format!(
                "{label} is left out: Consul {version} has no peers"
            ));
        } else if let Some(feature) = missing_feature(&entry, source, version) {
            losses.push(format!(
                "{label} denies all calls: Consul {version} has no {feature}"
            ));
            sources.push(IntentionSource {
                action: Action::Deny.into(),
                permissions: Vec::new(),
                ..source.clone()
            });
        } else {
            sources.push(source.clone());
        }
    }
    if sources.is_empty() {
        return None;
    }
    let entry = Entry::from(ServiceIntentions {
        sources: sources.into(),
        ..entry
    });
    Some(Arc::new(EntryRow {
        create_index: row.create_index,
        modify_index: row.modify_index,
        ..entry.to_row()
    }))
}

/// Names a feature that the intention from `source` needs, and that Consul `version` lacks.
fn missing_feature(
    entry: &ServiceIntentions,
    source: &IntentionSource,
    version: ConsulVersion,
) -> Option<&'static str> {
    let http_conditions = source
        .permissions
        .iter()
        .filter_map(|permission| permission.http.as_ref());
    let is_loose = |header: &HeaderPermission| header.ignore_case || header.contains.is_set();
    if version < ConsulVersion::JWT && entry.needs_jwt(source) {
        Some("JWT requirements")
    } else if version < ConsulVersion::INTENTION_ENTRIES && !source.permissions.is_empty() {
        Some("HTTP permissions")
    } else if version < ConsulVersion::LOOSE_HEADER_MATCHES
        && http_conditions.flat_map(|http| &http.headers).any(is_loose)
    {
        Some("header matches with Contains or IgnoreCase")
    } else {
        None
    }
}

/// Writes the intentions to a Consul archive.
///
/// The legacy form, with one record for each intention, is preferred because every version of
/// Consul reads it. If an intention does not fit that form, for example because it has HTTP
/// permissions, all intentions are written as configuration entries instead.
fn write_intentions(
    out: &mut Vec<u8>,
    rows: &[Arc<EntryRow>],
    version: ConsulVersion,
) -> io::Result<()> {
    let intentions = Intention::all(rows);
    let has_intention_entries = version >= ConsulVersion::INTENTION_ENTRIES;
    if has_intention_entries && !intentions.iter().all(fits_legacy_form) {
        for row in rows {
            put_record(out, row)?;
        }
        // Each record begins with a byte for its type. This record tells Consul that the intentions
        // are stored as configuration entries.
        out.push(SYSTEM_METADATA);
        return put(
            out,
            &json!({ "Key": "intention-format", "Value": "config-entry" }),
        );
    }
    for intention in intentions {
        let mut record = ApiIntention {
            hash: Default::default(),
            ..intention.shown()
        };
        if record.id.is_empty() {
            // A record in Consul's legacy format for intentions needs an id, so make one up. An
            // intention without an id gets here only if the target version of Consul is too old to
            // store intentions as configuration entries.
            record.id = derived_id(&record);
        }
        out.push(INTENTION);
        put_with_times(out, &json!(record))?;
    }
    Ok(())
}

fn fits_legacy_form(intention: &Intention) -> bool {
    let source = &intention.source;
    source.permissions.is_empty()
        && source.peer.is_empty()
        && !intention.needs_jwt
        && !source.legacy_id.is_empty()
}

/// Derives an intention's id from its source and destination. The id is the same in every export,
/// so that two snapshots can be compared.
fn derived_id(intention: &ApiIntention) -> String {
    let names = format!("{}\n{}", intention.source_name, intention.destination_name);
    let hash = digest::digest(&digest::SHA256, names.as_bytes());
    let id_bytes: [u8; 16] = hash.as_ref().first_chunk().copied().unwrap_or_default();
    uuid::Uuid::from_bytes(id_bytes).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::{Contents, Row};

    fn entries() -> Vec<Arc<EntryRow>> {
        let by_path = json!([{ "Action": "allow", "HTTP": { "PathExact": "/a" } }]);
        let sources = json!([
            { "Name": "web", "Action": "allow" },
            { "Name": "api", "Permissions": by_path },
            { "Name": "far", "Action": "allow", "Peer": "east" },
        ]);
        let route = json!({ "Destination": { "Service": "b", "RetryOn": ["reset"] } });
        let entries = [
            json!({ "Kind": "service-intentions", "Name": "db", "Sources": sources }),
            json!({ "Kind": "mesh", "TLS": { "Incoming": { "TLSMinVersion": "TLSv1_3" } } }),
            json!({ "Kind": "service-router", "Name": "a", "Routes": [route] }),
            json!({ "Kind": "service-resolver", "Name": "b", "LoadBalancer": { "Policy": "random" },
                    "Subsets": { "v1": { "OnlyPassing": true } } }),
        ];
        entries
            .iter()
            .map(|sent| Arc::new(Entry::decode(sent).unwrap().to_row()))
            .collect()
    }

    /// The entries that an import of the export has, and the losses.
    fn exported(version: &str) -> (Vec<Arc<EntryRow>>, Vec<String>) {
        let mut state = vec![0x80];
        let mut rows = Vec::new();
        let losses = write(&mut state, &entries(), version.parse().unwrap()).unwrap();
        crate::consul::read::read(&mut &*state, &mut Contents::default(), &mut |row| {
            rows.extend(if let Row::Entry(row) = row {
                Some(row)
            } else {
                None
            });
            Ok(())
        })
        .unwrap();
        (rows, losses)
    }

    #[test]
    fn a_recent_version_gets_every_entry_unchanged() {
        let (mut rows, losses) = exported("v1.21.4+ent");
        rows.rotate_right(1);
        assert_eq!((rows, losses), (entries(), Vec::new()));
    }

    #[test]
    fn version_1_8_gets_ids_and_denies_what_it_cannot_check() {
        let (rows, losses) = exported("1.8.7");
        let intentions: Vec<_> = Intention::all(&rows).iter().map(Intention::shown).collect();
        let labels: Vec<_> = intentions.iter().map(ApiIntention::label).collect();
        assert_eq!(labels, ["api => db (deny)", "web => db (allow)"]);
        assert!(
            intentions
                .iter()
                .all(|intention| intention.id.parse::<uuid::Uuid>().is_ok())
        );
        assert_ne!(intentions[0].id, intentions[1].id);
        assert!(rows.iter().all(|row| row.kind != kind::MESH));
        assert_eq!(
            Value::from(losses),
            json!([
                "the intention api => db denies all calls: Consul 1.8 has no HTTP permissions",
                "the intention far => db is left out: Consul 1.8 has no peers",
                "mesh \"mesh\" is left out: Consul 1.8 has no such kind",
                "service-router \"a\" loses Routes[0].Destination.RetryOn: Consul 1.8 has no such \
                 field",
                "service-resolver \"b\" loses LoadBalancer: Consul 1.8 has no such field",
            ])
        );
    }

    #[test]
    fn a_version_needs_two_numbers_and_cannot_be_too_old() {
        use crate::VersionError::{Malformed, TooOld};
        for text in ["", "1", "latest", "1.x"] {
            assert_eq!(
                text.parse::<ConsulVersion>(),
                Err(Malformed(text.to_owned()))
            );
        }
        assert_eq!(
            "1.7.14".parse::<ConsulVersion>(),
            Err(TooOld(ConsulVersion::new(1, 7)))
        );
    }

    #[test]
    fn exports_are_left_out_for_the_beta_of_peering() {
        let has_exports =
            |minor| ConsulVersion::new(1, minor).has_kind(tribune_mesh_model::kind::EXPORTS);
        assert_eq!([13, 14].map(has_exports), [false, true]);
    }
}
