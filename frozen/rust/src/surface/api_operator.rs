//! The items of `api::operator`.

use std::collections::BTreeMap;
use std::fmt::Debug;

use tribune_client::api;

use super::{Auto, Data, Json};

all_fields! { api::operator::AutopilotConfiguration =>
    cleanup_dead_servers: bool, last_contact_threshold: api::duration::GoDuration,
    max_trailing_logs: u64, min_quorum: u64, server_stabilization_time: api::duration::GoDuration,
    redundancy_zone_tag: String, disable_upgrade_migration: bool, upgrade_version_tag: String,
    create_index: u64, modify_index: u64
}
implements! { api::operator::AutopilotConfiguration => Auto + Data + Json + Eq + Default }

all_fields! { api::operator::AutopilotState =>
    healthy: bool, failure_tolerance: u64, optimistic_failure_tolerance: u64,
    servers: BTreeMap<String, api::operator::ServerState>, leader: String, voters: Vec<String>
}
implements! { api::operator::AutopilotState => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::CatalogUsage =>
    services: usize, service_instances: usize, connect_service_instances: BTreeMap<String, usize>,
    billable_service_instances: usize, nodes: usize
}
implements! { api::operator::CatalogUsage => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::ClusterHealth =>
    healthy: bool, failure_tolerance: u64, servers: Vec<api::operator::ServerHealth>
}
implements! { api::operator::ClusterHealth => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::Connection => server: String, leader: String }
implements! { api::operator::Connection => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::Election =>
    leader: String, previous: String, since: api::duration::time::GoTime, cause: String
}
implements! { api::operator::Election => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::RaftConfiguration =>
    servers: Vec<api::operator::RaftServer>, index: u64
}
implements! { api::operator::RaftConfiguration => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::RaftServer =>
    id: String, node: String, address: String, leader: bool, protocol_version: String, voter: bool,
    last_index: u64
}
implements! { api::operator::RaftServer => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::ServerHealth =>
    id: String, name: String, address: String, serf_status: String, version: String, leader: bool,
    last_contact: api::duration::GoDuration, last_term: u64, last_index: u64, healthy: bool,
    voter: bool, stable_since: api::duration::time::GoTime, reason: String
}
implements! { api::operator::ServerHealth => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::ServerState =>
    id: String, name: String, address: String, node_status: String, version: String,
    last_contact: api::duration::GoDuration, last_term: u64, last_index: u64, healthy: bool,
    stable_since: api::duration::time::GoTime, read_replica: bool, status: String,
    meta: BTreeMap<String, String>, node_type: String, reason: String, disk: String
}
implements! { api::operator::ServerState => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::TransferLeader => success: bool }
implements! { api::operator::TransferLeader => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::Usage =>
    usage: BTreeMap<String, api::operator::CatalogUsage>, meta: api::txn::QueryMeta
}
implements! { api::operator::Usage => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::backup::BackupStatus =>
    interval: String, last_success: api::duration::time::GoTime, node: String, name: String,
    is_late: bool, error: String
}
implements! { api::operator::backup::BackupStatus => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::backup::LeftOut => count: u64, reason: String }
implements! { api::operator::backup::LeftOut => Auto + Data + Json + Default + Eq }

some_fields! { api::operator::backup::RestoreReport =>
    index: u64, is_from_consul: bool, taken: BTreeMap<String, u64>,
    left_out: BTreeMap<String, api::operator::backup::LeftOut>
}
implements! { api::operator::backup::RestoreReport => Auto + Data + Json + Default + Eq }
fn backup_restore_report_keep_acl(
    this: &mut api::operator::backup::RestoreReport,
) -> Result<(), String> {
    this.keep_acl()
}
fn backup_restore_report_keep_keys(
    this: &mut api::operator::backup::RestoreReport,
    prefix: &str,
    count: u64,
) -> Result<(), String> {
    this.keep_keys(prefix, count)
}
const _: [(&str, &str); 4] = api::operator::feature::GATES;
fn operator_feature_is_known(name: &str) -> bool {
    api::operator::feature::is_known(name)
}

all_fields! { api::operator::feature::FeatureGate =>
    name: String, stage: String, min_version: String, default_enabled: bool,
    before_minimum_version: String, description: String, owner: String, desired_enabled: bool,
    effective_enabled: bool, eligible: bool, source: String, reason: String, policy_index: u64,
    status_index: u64
}
implements! { api::operator::feature::FeatureGate => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::feature::FeatureGateChange => enabled: bool }
implements! { api::operator::feature::FeatureGateChange =>
    Auto + Data + Json + Copy + Default + Eq
}

all_fields! { api::operator::feature::FeatureGateChanged =>
    applied: bool, feature: api::operator::feature::FeatureGate
}
implements! { api::operator::feature::FeatureGateChanged => Auto + Data + Json + Default + Eq }

all_fields! { api::operator::keys::Certificate =>
    usage: String, is_ca: bool, subject: String, issuer: String, serial_number: String,
    file: String, not_after: api::duration::time::GoTime, status: String
}
implements! { api::operator::keys::Certificate => Auto + Json + Clone + Debug + Default }

all_fields! { api::operator::keys::Certificates =>
    certificates: Vec<api::operator::keys::Certificate>, expiring_nodes: BTreeMap<String, String>
}
implements! { api::operator::keys::Certificates => Auto + Json + Clone + Debug + Default }

all_fields! { api::operator::keys::KeyringChange => key: api::acl::Credential }
implements! { api::operator::keys::KeyringChange => Auto + Json + Clone + Debug + Default }

all_fields! { api::operator::keys::PoolKeyring =>
    wan: bool, datacenter: String, segment: String, keys: BTreeMap<String, usize>,
    primary_keys: BTreeMap<String, usize>, num_nodes: usize
}
implements! { api::operator::keys::PoolKeyring => Auto + Json + Clone + Default }
