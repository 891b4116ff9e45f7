//! Converts rows to JSON with the field names of the HTTP API, which Consul's records also use.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tribune_api::catalog::{Node, NodeService};
use tribune_api::health::HealthCheck;
use tribune_api::prepared_query::PreparedQuery;
use tribune_api::time::GoTime;
use tribune_state::cluster_settings::AutopilotRow;
use tribune_state::history::{HistoryRow, PreviousState, Rule};
use tribune_state::secret::HIDDEN;
use tribune_state::session::{Behavior, SessionRow};

use crate::Row;

/// Converts a row to a JSON object, with token secrets and private keys hidden.
pub fn to_json(row: &Row) -> Value {
    match row {
        Row::Node(row) => json!(Node::from(&**row)),
        Row::Service(row) => json!({ "Node": row.node, "Service": NodeService::from(&**row) }),
        Row::Check(row) => json!({ "Node": row.node, "Check": HealthCheck::from(&**row) }),
        Row::Coordinate(row) => {
            let coordinate = &row.coordinate;
            let fields = json!({
                "Vec": coordinate.vec,
                "Error": coordinate.error,
                "Adjustment": coordinate.adjustment,
                "Height": coordinate.height,
            });
            json!({ "Node": row.node, "Segment": row.segment, "Coord": fields })
        }
        Row::Session(row) => session(row),
        Row::Key(row) => json!({
            "Key": String::from_utf8_lossy(row.key()),
            "Value": BASE64_STANDARD.encode(row.value()),
            "Flags": row.flags(),
            "Session": row.session(),
            "LockIndex": row.lock().lock_index,
            "CreateIndex": row.create_index,
            "ModifyIndex": row.modify_index,
        }),
        Row::Acl(row) => with_hidden(Value::from(&**row), &["SecretID", "Config"]),
        Row::Prepared(row) => {
            let token = if row.token.is_empty() { "" } else { HIDDEN };
            json!(PreparedQuery {
                token: token.into(),
                ..row.query()
            })
        }
        Row::AclBootstrap(index) => json!({ "ACLBootstrap": index }),
        Row::CaRoot(root) => json!({ "ID": root.id, "RootCert": root.root_cert }),
        Row::Entry(row) => {
            let entry = json!(tribune_mesh_model::entry::shown(row));
            with_hidden(entry, &["PrivateKey"])
        }
        Row::MeshCa(_) => json!({ "Provider": "consul", "Config": HIDDEN }),
        Row::History(row) => history(row),
        Row::Lineage(row) => json!(row),
        Row::Autopilot(row) => autopilot(row),
        Row::FeatureGates(row) => row
            .gates
            .iter()
            .map(|(name, gate)| (name.as_str(), gate.is_enabled))
            .collect(),
    }
}

/// Replaces the value of each of `secret_fields` that `object` has with a placeholder.
fn with_hidden(mut object: Value, secret_fields: &[&str]) -> Value {
    for field in secret_fields {
        if let Some(value) = object.get_mut(*field) {
            *value = HIDDEN.into();
        }
    }
    object
}

/// Converts a row of the history of keys. A `floor` is the index up to which the history of a
/// prefix may be incomplete.
fn history(row: &HistoryRow) -> Value {
    match row {
        HistoryRow::Rule(Rule {
            prefix,
            limits,
            floor,
        }) => json!({
            "Prefix": prefix.to_string(),
            "History": limits.changes,
            "AgeMs": limits.age_ms,
            "Bytes": limits.bytes,
            "Since": floor,
        }),
        HistoryRow::Gap(prefix, floor) => json!({ "Prefix": prefix.to_string(), "Since": floor }),
        HistoryRow::Restored(from, to) => json!({ "Backup": from, "Restore": to }),
        HistoryRow::Change(key, change) => json!({
            "Key": key.to_string(),
            "Index": change.index,
            "Time": GoTime::from_unix_ms(change.wall_ms),
            "Author": change.by.author.to_string(),
            "Reason": change.by.reason,
            "Before": match &change.before {
                PreviousState::Row(row) => BASE64_STANDARD.encode(row.value()).into(),
                PreviousState::Absent | PreviousState::Purged => Value::Null,
            },
        }),
    }
}

fn session(row: &SessionRow) -> Value {
    let service_checks = row.service_checks.as_ref().map(|checks| {
        let check = |(id, namespace): &(_, _)| json!({ "ID": id, "Namespace": namespace });
        checks.iter().map(check).collect::<Value>()
    });
    let checks_or_null = Some(&row.checks).filter(|checks| !checks.is_empty());
    json!({
        "ID": row.id,
        "Name": row.name,
        "Node": row.node,
        "LockDelay": row.lock_delay_ns,
        "Behavior": if row.behavior == Behavior::Delete { "delete" } else { "release" },
        "TTL": row.ttl,
        "Checks": checks_or_null,
        "NodeChecks": row.node_checks,
        "ServiceChecks": service_checks,
        "CreateIndex": row.create_index,
        "ModifyIndex": row.modify_index,
    })
}

fn autopilot(row: &AutopilotRow) -> Value {
    let AutopilotRow {
        settings,
        create_index,
        modify_index,
    } = row;
    let nanos = |time: std::time::Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    json!({
        "CleanupDeadServers": settings.cleanup_dead_servers,
        "LastContactThreshold": nanos(settings.last_contact_threshold),
        "MaxTrailingLogs": settings.max_trailing_logs,
        "MinQuorum": settings.min_quorum,
        "ServerStabilizationTime": nanos(settings.server_stabilization_time),
        "RedundancyZoneTag": settings.redundancy_zone_tag,
        "DisableUpgradeMigration": settings.disable_upgrade_migration,
        "UpgradeVersionTag": settings.upgrade_version_tag,
        "CreateIndex": create_index,
        "ModifyIndex": modify_index,
    })
}
