//! The configuration keys for how the agent runs: server or client, disk, Raft, logs, telemetry.
//!
//! Each `settings!` block declares a struct and its keys. A row has the form
//! `field "key" Type "default" marks : "documentation";`. A key without a field is accepted, but
//! has no effect unless it is marked `used` (code reads it by name). The other marks are:
//! - `flag("name")`: the command-line flag that sets the key.
//! - `dev("value")`: the default under `-dev`.
//! - `reload`: a reload applies a new value; `one_of("a, b")`: the allowed values.
//! - `no_effect`: the field is only displayed.
//! - `idle("reason")`: a security setting that is safely ignored.

use super::row::{KeyType, Row, keys, settings};
use super::values;

settings! { RoleConfig "What the agent is in its cluster, and how it starts and stops."
    server "server" Bool "false" dev("true") flag("server") : "be a server";
    is_keeper "keeper" Bool "false"
        : "cache services for other client agents, for use when no server is reachable";
    bootstrap "bootstrap" Bool "false" flag("bootstrap") : "be the first server and elect itself";
    bootstrap_expect "bootstrap_expect" Count "0" flag("bootstrap-expect")
        : "servers to wait for before the first election";
    data_dir "data_dir" Path "" flag("data-dir") : "directory for all data on disk";
    "paths_relative_to_file" Bool "false" used reload
        : "relative paths in this file are resolved from its directory";
    pid_file "pid_file" Path "" flag("pid-file") : "file that holds the process id";
    "protocol" Int "2" flag("protocol") : "version of the cluster protocol";
    "raft_protocol" Int "3" flag("raft-protocol") : "version of the Raft protocol; only 3";
    leave_on_terminate "leave_on_terminate" Bool ""
        : "leave the cluster on SIGTERM; true on clients";
    skip_leave_on_interrupt "skip_leave_on_interrupt" Bool ""
        : "do not leave the cluster on SIGINT; true on servers";
    "disable_host_node_id" Bool "true" flag("disable-host-node-id")
        : "generate a random node id instead of deriving it from the host";
    auto_reload "auto_reload_config" Bool "false" flag("auto-reload-config") reload
        : "reload when a configuration file or a certificate changes";
    "experiments" List "" : "experimental features";
    "feature_gates.bootstrap" Object "" used : "initial feature gates of a new cluster";
    raft_multiplier "performance.raft_multiplier" Count "1"
        : "multiplier for Raft's timeouts, 1 to 10";
    "performance.leave_drain_time" Duration "5s" : "time for open requests when a server leaves";
    rpc_hold_timeout "performance.rpc_hold_timeout" Duration "7s"
        : "how long a request waits for a leader";
    "performance.grpc_keepalive_interval" Duration "30s" used : "time between keepalives on gRPC";
    "performance.grpc_keepalive_timeout" Duration "20s" used
        : "time limit for the answer to a keepalive";
    "performance.enable_xds_load_balancing" Bool "true" : "servers share proxies among them";
    "enable_xds_load_balancing" Bool "" : "as in performance";
    snapshot_threshold "raft_snapshot_threshold" Count "16384"
        : "entries after which a snapshot may be made";
    "raft_snapshot_interval" Duration "30s"
        : "how often the agent checks whether a snapshot is due";
    "raft_trailing_logs" Count "10240" : "entries kept after a snapshot";
    "raft_prevote_disabled" Bool "false" : "elections without a pre-vote";
    "raft_logstore.backend" Text "default" one_of("default, boltdb, wal")
        : "kind of log: default, boltdb or wal; one kind here";
    "raft_logstore.disable_log_cache" Bool "false" : "keep no recent entries in memory";
    "raft_logstore.verification.enabled" Bool "false" : "check the log against other servers";
    "raft_logstore.verification.interval" Duration "0s" : "how often the log is checked";
    "raft_logstore.boltdb.no_freelist_sync" Bool "false" : "has no effect";
    "raft_logstore.wal.segment_size_mb" Count "64" : "size of a Raft log file, in MiB";
    "disable_remote_exec" Bool "true" idle("no agent runs commands for others")
        : "refuse to run commands for others";
    "disable_update_check" Bool "false" used
        : "do not check for new versions; this agent never does";
    "disable_anonymous_signature" Bool "false" dev("true") : "has no effect";
    disable_coordinates "disable_coordinates" Bool "false"
        : "do not measure distances to other nodes";
    coordinate_interval_min "sync_coordinate_interval_min" Duration "15s"
        : "minimum interval between a node's coordinate updates";
    "cloud.resource_id" Text "" : "only in HashiCorp Cloud";
    "cloud.client_id" Text "" : "only in HashiCorp Cloud";
    "cloud.client_secret" Secret "" : "only in HashiCorp Cloud";
    "cloud.hostname" Text "" : "only in HashiCorp Cloud";
    "cloud.auth_url" Text "" : "only in HashiCorp Cloud";
    "cloud.scada_address" Text "" : "only in HashiCorp Cloud";
    "cloud.management_token" Secret "" : "only in HashiCorp Cloud";
    enable_debug "enable_debug" Bool "false" dev("true") reload : "serve profiles";
}

settings! { LogConfig "Where logs go."
    level "log_level" Level "INFO" dev("DEBUG") flag("log-level") reload
        : "TRACE, DEBUG, INFO, WARN, ERR or ERROR";
    json "log_json" Bool "false" flag("log-json") : "write logs as JSON";
    file "log_file" Path "" flag("log-file") : "log file or directory";
    rotate_duration "log_rotate_duration" Duration "24h" flag("log-rotate-duration")
        : "rotate the log file after this long";
    rotate_bytes "log_rotate_bytes" Count "0" flag("log-rotate-bytes")
        : "rotate the log file after this many bytes, 0 for no limit";
    rotate_files_max "log_rotate_max_files" Int "0" flag("log-rotate-max-files")
        : "log files that are kept, 0 for all, -1 for none";
    syslog "enable_syslog" Bool "false" flag("syslog") : "write logs to syslog";
    syslog_facility "syslog_facility" Text "LOCAL0" : "syslog facility";
}

settings! { TelemetryConfig "Which metrics are reported, and where."
    metrics_prefix "telemetry.metrics_prefix" Text "consul" : "first part of every metric's name";
    disable_hostname "telemetry.disable_hostname" Bool "false"
        : "do not put the host's name before gauges";
    filter_default "telemetry.filter_default" Bool "true" reload
        : "keep metrics that no filter matches";
    prefix_filter "telemetry.prefix_filter" List "" reload
        : "metric prefixes to keep (+) or drop (-)";
    prometheus_retention "telemetry.prometheus_retention_time" Duration "0s"
        : "how long metrics are offered to Prometheus, 0 to disable";
    statsd_address "telemetry.statsd_address" Text "" : "statsd to send metrics to";
    statsite_address "telemetry.statsite_address" Text "" : "statsite to send metrics to";
    dogstatsd_addr "telemetry.dogstatsd_addr" Text ""
        : "DogStatsD to send metrics to: host and port, or unix:// and a path";
    dogstatsd_tags "telemetry.dogstatsd_tags" List "" : "tags of metrics sent to DogStatsD";
    enable_host_metrics "telemetry.enable_host_metrics" Bool "false"
        : "also report the host's metrics";
    "telemetry.disable_per_tenancy_usage_metrics" Bool "false" : "report only total usage";
    "telemetry.retry_failed_connection" Bool "true" : "try again when a collector does not answer";
    "telemetry.disable_compat_1.9" Bool "true" : "has no effect";
    "telemetry.certificate.enabled" Bool "true" : "monitor certificate expiry";
    "telemetry.certificate.cache_duration" Duration "5m" : "how long an expiry date is cached";
    "telemetry.certificate.critical_threshold_days" Count "7"
        : "days before expiry to log an error";
    "telemetry.certificate.warning_threshold_days" Count "30"
        : "days before expiry to log a warning";
    "telemetry.certificate.info_threshold_days" Count "90" : "days before expiry to log a notice";
    "telemetry.certificate.exclude_auto_renewable" Bool "false"
        : "leave out certificates that are renewed on their own";
    "telemetry.circonus_api_app" Text "" : "Circonus: name of the application";
    "telemetry.circonus_api_token" Secret "" : "Circonus: token";
    "telemetry.circonus_api_url" Text "" : "Circonus: address of the API";
    "telemetry.circonus_broker_id" Text "" : "Circonus: id of the broker";
    "telemetry.circonus_broker_select_tag" Text "" : "Circonus: tag that selects the broker";
    "telemetry.circonus_check_display_name" Text "" : "Circonus: name of the check";
    "telemetry.circonus_check_force_metric_activation" Text "" : "Circonus: activate metrics again";
    "telemetry.circonus_check_id" Text "" : "Circonus: id of the check";
    "telemetry.circonus_check_instance_id" Text "" : "Circonus: id of this instance";
    "telemetry.circonus_check_search_tag" Text "" : "Circonus: tag that finds the check";
    "telemetry.circonus_check_tags" Text "" : "Circonus: tags of the check";
    "telemetry.circonus_submission_interval" Text "" : "Circonus: time between submissions";
    "telemetry.circonus_submission_url" Text "" : "Circonus: where metrics are sent";
}

settings! { AutopilotConfig "The settings of autopilot that a new cluster gets."
    cleanup_dead_servers "autopilot.cleanup_dead_servers" Bool "true"
        : "remove servers that are gone once others have replaced them";
    last_contact_threshold "autopilot.last_contact_threshold" Duration "200ms"
        : "a server without contact for longer is unhealthy";
    max_trailing_logs "autopilot.max_trailing_logs" Count "250"
        : "a server that is further behind is unhealthy";
    min_quorum "autopilot.min_quorum" Count "0"
        : "minimum number of running voters to keep; 0 for 3 or bootstrap_expect";
    server_stabilization_time "autopilot.server_stabilization_time" Duration "10s"
        : "how long a new server must be healthy before it votes";
    redundancy_zone_tag "autopilot.redundancy_zone_tag" Text "" no_effect
        : "only in Consul Enterprise";
    disable_upgrade_migration "autopilot.disable_upgrade_migration" Bool "false" no_effect
        : "only in Consul Enterprise";
    upgrade_version_tag "autopilot.upgrade_version_tag" Text "" no_effect
        : "only in Consul Enterprise";
}

settings! { BackupConfig "The backups that the leader makes."
    interval "backup.interval" Duration "1h" reload : "time between two backups, 0 for none";
    directory "backup.directory" Path "" reload : "directory for the archives";
    command "backup.command" List "" reload
        : "program and its arguments; it gets each archive on its standard input";
    keep "backup.keep" Count "24" reload : "archives that are kept in the directory, 0 for all";
    keep_for "backup.keep_for" Duration "0s" reload : "how long they are kept, 0 for no limit";
    timeout "backup.timeout" Duration "10m" reload : "time limit for one backup";
}
