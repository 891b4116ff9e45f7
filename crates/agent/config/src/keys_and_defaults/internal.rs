//! The agent's configuration keys that are accepted but not meant for users. Test helpers set some
//! of them. Others belong to Consul Enterprise, and have no effect here.
//!
//! Each row has the form `"key" Type "default" options : "description";`. The option `dev` gives
//! the default under `-dev`, `flag` names the command-line flag that sets the key, and `idle` says
//! why it is safe to ignore a security setting.

use super::row::{KeyType, Row, keys};

pub const INTERNAL: &[Row] = keys! {
    "version" Text "" : "ignored: the version is built in";
    "version_prerelease" Text "" : "ignored: the version is built in";
    "version_metadata" Text "" : "ignored: the version is built in";
    "revision" Text "" : "ignored: the revision is built in";
    "build_date" Text "" : "ignored: the date is built in";
    "dev_mode" Bool "false" : "ignored: the flag -dev decides";
    "check_reap_interval" Duration "30s" : "how often critical services are checked for removal";
    "sync_coordinate_rate_target" Float "64" : "coordinates sent to the servers per second";
    "consul.coordinate.update_batch_size" Int "128" : "coordinates written at once";
    "consul.coordinate.update_max_batches" Int "5" : "batches of coordinates written at a time";
    "consul.coordinate.update_period" Duration "5s" dev("100ms")
        : "time between writes of coordinates";
    "consul.raft.election_timeout" Duration "1s" dev("52ms")
        : "Raft: time without a leader before an election";
    "consul.raft.heartbeat_timeout" Duration "1s" dev("35ms")
        : "Raft: time without a heartbeat before an election";
    "consul.raft.leader_lease_timeout" Duration "500ms" dev("20ms")
        : "Raft: time without followers before a leader steps down";
    "consul.server.health_interval" Duration "2s" dev("10ms")
        : "time between checks of the servers' health";
    "global_registry.enabled" Bool "false" : "only in Consul Enterprise";
    "global_registry.address" Text "" : "only in Consul Enterprise";
    "global_registry.cluster_id" Text "" : "only in Consul Enterprise";
    "global_registry.token" Secret "" : "only in Consul Enterprise";
    "global_registry.token_file" Text "" : "only in Consul Enterprise";
    "global_registry.ca_file" Text "" : "only in Consul Enterprise";
    "global_registry.tls_skip_verify" Bool "false" idle("nothing is sent there")
        : "only in Consul Enterprise";
    "global_registry.snapshot_interval" Int "600000000000" : "only in Consul Enterprise";
    "global_registry.delta_flush_interval" Int "120000000000" : "only in Consul Enterprise";
    "license_path" Text "" : "only in Consul Enterprise";
    "partition" Text "" : "only in Consul Enterprise";
    "read_replica" Bool "false" flag("read-replica") : "only in Consul Enterprise";
    "reporting.license.enabled" Bool "false" : "only in Consul Enterprise";
    "reporting.snapshot_retention_time" Duration "0s" : "only in Consul Enterprise";
    "segment" Text "" flag("segment") : "only in Consul Enterprise";
    "segments" Objects "" : "only in Consul Enterprise";
};
