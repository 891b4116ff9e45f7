//! The agent's configuration keys that are accepted but not meant for users. Test helpers set some
//! of them. Others belong to Consul Enterprise, and have no effect here.
//!
//! Each row has the form `"key" Type "default" options : "description";`. The option `dev` gives
//! the default under `-dev`, `flag` names the command-line flag that sets the key, and `idle` says
//! why it is safe to ignore a security setting.

use super::row::{KeyType, Row, keys};

pub const INTERNAL: &[Row] = keys! {
    "version" Text "" : "The version is built into the program.";
    "version_prerelease" Text "" : "The version is built into the program.";
    "version_metadata" Text "" : "The version is built into the program.";
    "revision" Text "" : "The version is built into the program.";
    "build_date" Text "" : "The version is built into the program.";
    "dev_mode" Bool "false" : "Only the flag `-dev` turns on development mode.";
    "check_reap_interval" Duration "30s" : "Tribune uses fixed values instead.";
    "sync_coordinate_rate_target" Float "64" : "Tribune uses fixed values instead.";
    "consul.coordinate.update_batch_size" Int "128" : "Tribune uses fixed values instead.";
    "consul.coordinate.update_max_batches" Int "5" : "Tribune uses fixed values instead.";
    "consul.coordinate.update_period" Duration "5s" dev("100ms")
        : "Tribune uses fixed values instead.";
    "consul.raft.election_timeout" Duration "1s" dev("52ms")
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "consul.raft.heartbeat_timeout" Duration "1s" dev("35ms")
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "consul.raft.leader_lease_timeout" Duration "500ms" dev("20ms")
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "consul.server.health_interval" Duration "2s" dev("10ms")
        : "Tribune uses fixed values instead.";
    "global_registry.enabled" Bool "false" : "Only in Consul Enterprise.";
    "global_registry.address" Text "" : "Only in Consul Enterprise.";
    "global_registry.cluster_id" Text "" : "Only in Consul Enterprise.";
    "global_registry.token" Secret "" : "Only in Consul Enterprise.";
    "global_registry.token_file" Text "" : "Only in Consul Enterprise.";
    "global_registry.ca_file" Text "" : "Only in Consul Enterprise.";
    "global_registry.tls_skip_verify" Bool "false" idle("nothing is sent there")
        : "Only in Consul Enterprise.";
    "global_registry.snapshot_interval" Int "600000000000" : "Only in Consul Enterprise.";
    "global_registry.delta_flush_interval" Int "120000000000" : "Only in Consul Enterprise.";
    "license_path" Text "" : "Only in Consul Enterprise.";
    "partition" Text "" : "Only in Consul Enterprise.";
    "read_replica" Bool "false" flag("read-replica")
        help("has no effect: a feature of Consul Enterprise")
        : "Only in Consul Enterprise.";
    "reporting.license.enabled" Bool "false" : "Only in Consul Enterprise.";
    "reporting.snapshot_retention_time" Duration "0s" : "Only in Consul Enterprise.";
    "segment" Text "" flag("segment")
        help("refused: network segments are a feature of Consul Enterprise")
        : "Network segments are a feature of Consul Enterprise, and ignoring them would change the \
           layout of the cluster.";
    "segments" Objects ""
        : "Network segments are a feature of Consul Enterprise, and ignoring them would change the \
           layout of the cluster.";
};
