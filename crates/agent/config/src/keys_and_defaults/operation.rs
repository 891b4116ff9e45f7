//! The configuration keys for how the agent runs: server or client, disk, Raft, logs, telemetry.
//!
//! Each `settings!` block declares a struct and its keys. A row has the form
//! `field "key" Type "default" marks : "documentation";`. A key without a field is accepted, but
//! has no effect unless it is marked `used` (code reads it by name). The other marks are:
//! - `flag("name")` and `help("text")`: the command-line flag that sets the key, and its help.
//! - `dev("value")`: the default under `-dev`.
//! - `reload`: a reload applies a new value; `one_of("a, b")`: the allowed values.
//! - `no_effect`: the field is only displayed.
//! - `idle("reason")`: a security setting that is safely ignored.

use super::row::{KeyType, Row, keys, settings};
use super::values;

settings! { RoleConfig "What the agent is in its cluster, and how it starts and stops."
    server "server" Bool "false" dev("true") flag("server")
        help("run as a server instead of a client agent")
        : "Makes this agent a server, which stores the cluster's data and takes part in electing a \
           leader. Run three or five servers in each datacenter, and client agents on all other \
           machines.";
    is_keeper "keeper" Bool "false"
        : "Makes a client agent keep a replica of part of the catalog, so that other client agents \
           can still look up services [while no server is \
           reachable](../user/when-servers-fail.md). Such an agent is called a keeper, and you \
           should have at least two. The key has no effect on a server.";
    bootstrap "bootstrap" Bool "false" flag("bootstrap")
        help("let this server start a new cluster on its own")
        : "Lets this server start a new cluster on its own, like `bootstrap_expect = 1`. Never set \
           it on more than one server, and prefer `bootstrap_expect`.";
    bootstrap_expect "bootstrap_expect" Count "0" flag("bootstrap-expect")
        help("number of servers that start a new cluster together")
        : "The number of servers that start a new cluster together. They elect their first leader \
           once that many have found each other. Set the same number on each of them, and leave it \
           out on servers that you add later.";
    data_dir "data_dir" Path "" flag("data-dir")
        help("directory in which the agent keeps its data; required without -dev")
        : "The directory in which the agent keeps its identity, its registered services and, on a \
           server, all data of the cluster. It is required unless you use `-dev`. Put it on a disk \
           that survives reboots, and give each agent its own.";
    "paths_relative_to_file" Bool "false" used reload
        : "Resolves relative paths in this file against the file's directory instead of the \
           working directory, so that you can move the directory as a whole. It covers the keys of \
           type path, and the certificate, key and CA files in `tls`.";
    pid_file "pid_file" Path "" flag("pid-file")
        help("file to which the process ID is written")
        : "A file to which the agent writes its process ID, for scripts that send it signals.";
    "protocol" Int "2" flag("protocol")
        help("has no effect: the protocol version is fixed")
        : "Tribune uses fixed values instead.";
    "raft_protocol" Int "3" flag("raft-protocol")
        help("version of the Raft protocol; only 3 is accepted")
        : "The Raft protocol version cannot be changed: 3 is accepted, and any other value is an \
           error.";
    leave_on_terminate "leave_on_terminate" Bool ""
        : "Makes the agent leave the cluster when it receives SIGTERM, which removes its services \
           from the catalog. Turn it off on a client agent that should stay a member across \
           restarts.";
    skip_leave_on_interrupt "skip_leave_on_interrupt" Bool ""
        : "Makes the agent stay a member of the cluster when it is stopped with SIGINT or Ctrl-C. \
           Other agents then see it as failed until it returns.";
    "disable_host_node_id" Bool "true" flag("disable-host-node-id")
        help("has no effect: the node ID is never derived from the host")
        : "The node ID is never derived from the host.";
    auto_reload "auto_reload_config" Bool "false" flag("auto-reload-config") reload
        help("reload when a configuration file or a certificate changes")
        : "Reloads the configuration a second or two after a configuration file, a certificate or \
           a key changes. Turn it on if another tool renews those files.";
    "experiments" List "" : "Tribune does not have Consul's experimental features.";
    "feature_gates.bootstrap" Object "" used
        : "The initial state of Consul's feature gates in a new cluster, such as `{ consul-ai = \
           true }`. Only servers accept it. Tribune stores and reports the gates, but they do not \
           change its behaviour.";
    raft_multiplier "performance.raft_multiplier" Count "1"
        : "Scales the timeouts after which servers elect a new leader, from 1 to 10. Raise it if \
           slow machines or network pauses cause needless elections. A failed leader then takes \
           longer to replace.";
    "performance.leave_drain_time" Duration "5s" : "Tribune uses fixed values instead.";
    rpc_hold_timeout "performance.rpc_hold_timeout" Duration "7s"
        : "How long a request waits for a leader before it fails. Keep it longer than an election, \
           so that clients do not notice one.";
    "performance.grpc_keepalive_interval" Duration "30s" used
        : "How often the agent pings the clients of its gRPC ports to detect dead connections. The \
           minimum is one second.";
    "performance.grpc_keepalive_timeout" Duration "20s" used
        : "How long a gRPC client has to answer a ping before the agent closes its connection. The \
           minimum is one second.";
    "performance.enable_xds_load_balancing" Bool "true"
        : "Tuning for the way that Consul's servers configure proxies.";
    "enable_xds_load_balancing" Bool ""
        : "Tuning for the way that Consul's servers configure proxies.";
    snapshot_threshold "raft_snapshot_threshold" Count "16384"
        : "The minimum number of log entries between two routine snapshots of a server's data. A \
           server with a lot of data waits for more entries. A higher value means fewer snapshots \
           to write, and more entries to replay after a restart.";
    "raft_snapshot_interval" Duration "30s"
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "raft_trailing_logs" Count "10240"
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "raft_prevote_disabled" Bool "false"
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "raft_logstore.backend" Text "default" one_of("default, boltdb, wal")
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "raft_logstore.disable_log_cache" Bool "false"
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "raft_logstore.verification.enabled" Bool "false"
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "raft_logstore.verification.interval" Duration "0s"
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "raft_logstore.boltdb.no_freelist_sync" Bool "false"
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "raft_logstore.wal.segment_size_mb" Count "64"
        : "Tuning for Consul's Raft library and log store. Tribune has its own.";
    "disable_remote_exec" Bool "true" idle("no agent runs commands for others")
        : "Tribune never runs commands for other agents.";
    "disable_update_check" Bool "true"
        : "Tribune never checks for new versions.";
    "disable_anonymous_signature" Bool "false" dev("true")
        : "Tribune never checks for new versions.";
    disable_coordinates "disable_coordinates" Bool "false"
        : "Stops the agent from reporting its network coordinate, and turns off its coordinate \
           endpoints. `tribune rtt` and sorting by `near` need coordinates to estimate round-trip \
           times.";
    coordinate_interval_min "sync_coordinate_interval_min" Duration "15s"
        : "The minimum time between two updates of this node's network coordinate in the catalog. \
           Raise it to reduce these writes.";
    "cloud.resource_id" Text "" : "Only in HashiCorp Cloud.";
    "cloud.client_id" Text "" : "Only in HashiCorp Cloud.";
    "cloud.client_secret" Secret "" : "Only in HashiCorp Cloud.";
    "cloud.hostname" Text "" : "Only in HashiCorp Cloud.";
    "cloud.auth_url" Text "" : "Only in HashiCorp Cloud.";
    "cloud.scada_address" Text "" : "Only in HashiCorp Cloud.";
    "cloud.management_token" Secret "" : "Only in HashiCorp Cloud.";
    enable_debug "enable_debug" Bool "false" dev("true") reload
        : "Serves CPU and memory profiles at `/debug/pprof/`, which `tribune debug` collects. With \
           access control on, the profiles are always served, to tokens that have \
           `operator:read`.";
}

settings! { LogConfig "Where logs go."
    level "log_level" Level "INFO" dev("DEBUG") flag("log-level") reload
        help("least severe messages to log: TRACE, DEBUG, INFO, WARN or ERROR")
        : "The least severe messages to log: `\"TRACE\"`, `\"DEBUG\"`, `\"INFO\"`, `\"WARN\"` or \
           `\"ERROR\"`. At `\"DEBUG\"`, the agent logs every request.";
    json "log_json" Bool "false" flag("log-json")
        help("write each log line as a JSON object")
        : "Writes each log line as a JSON object, for log collectors.";
    file "log_file" Path "" flag("log-file")
        help("file or directory to which the log is also written")
        : "A file to which the agent also writes its log. If the path is a directory, the file is \
           named `consul.log`. A name without an extension gets `.log`.";
    rotate_duration "log_rotate_duration" Duration "24h" flag("log-rotate-duration")
        help("start a new log file after this long")
        : "How long the agent writes to `log_file` before it starts a new file.";
    rotate_bytes "log_rotate_bytes" Count "0" flag("log-rotate-bytes")
        help("start a new log file at this size, or 0 for no limit")
        : "The size in bytes at which the agent starts a new `log_file`. With 0, the size is not \
           limited.";
    rotate_files_max "log_rotate_max_files" Int "0" flag("log-rotate-max-files")
        help("number of old log files to keep: 0 for all, -1 for none")
        : "How many old log files to keep. The default of 0 keeps all of them, so set a number to \
           keep the disk from filling up. Use -1 to keep none.";
    syslog "enable_syslog" Bool "false" flag("syslog")
        help("also send the log to syslog")
        : "Also sends the log to the local syslog daemon.";
    syslog_facility "syslog_facility" Text "LOCAL0"
        : "The facility of the messages that `enable_syslog` sends.";
}

settings! { TelemetryConfig "Which metrics are reported, and where."
    metrics_prefix "telemetry.metrics_prefix" Text "consul"
        : "The first part of every metric's name. The default lets dashboards and alerts made for \
           Consul keep working.";
    disable_hostname "telemetry.disable_hostname" Bool "false"
        : "Leaves the host name out of the names of gauges. Turn it on if your collector already \
           records which host a metric came from.";
    filter_default "telemetry.filter_default" Bool "true" reload
        : "Whether the agent reports metrics that match no entry of `telemetry.prefix_filter`. \
           Turn it off to report only the metrics that you list.";
    prefix_filter "telemetry.prefix_filter" List "" reload
        : "Prefixes of metrics to report (`+`) or to drop (`-`), such as `[\"-consul.raft\", \
           \"+consul.raft.apply\"]`. The longest matching prefix decides.";
    prometheus_retention "telemetry.prometheus_retention_time" Duration "0s"
        : "Any value above zero, such as `\"60s\"`, makes the agent serve Prometheus metrics at \
           `/v1/agent/metrics?format=prometheus`. Unlike in Consul, the key is only a switch: the \
           length of time does not decide how long metrics are kept.";
    statsd_address "telemetry.statsd_address" Text ""
        : "The host and port of a statsd server, to which the agent sends its metrics over UDP \
           every ten seconds.";
    statsite_address "telemetry.statsite_address" Text ""
        : "The host and port of a statsite server, to which the agent sends its metrics over TCP \
           every ten seconds.";
    dogstatsd_addr "telemetry.dogstatsd_addr" Text ""
        : "The address of a Datadog agent that receives the metrics, with their labels as tags. \
           Write a host and a port, or `unix://` and the path of a socket.";
    dogstatsd_tags "telemetry.dogstatsd_tags" List ""
        : "Tags to add to every metric that is sent to Datadog, such as `[\"env:prod\"]`.";
    enable_host_metrics "telemetry.enable_host_metrics" Bool "false"
        : "Also reports the machine's CPU, memory and disk usage. Turn it on if nothing else \
           monitors the machine.";
    "telemetry.disable_per_tenancy_usage_metrics" Bool "false"
        : "Options of Consul's metrics that Tribune does not have.";
    "telemetry.retry_failed_connection" Bool "true"
        : "Options of Consul's metrics that Tribune does not have.";
    "telemetry.disable_compat_1.9" Bool "true"
        : "Options of Consul's metrics that Tribune does not have.";
    "telemetry.certificate.enabled" Bool "true"
        : "Tribune's monitoring of certificates has no settings.";
    "telemetry.certificate.cache_duration" Duration "5m"
        : "Tribune's monitoring of certificates has no settings.";
    "telemetry.certificate.critical_threshold_days" Count "7"
        : "Tribune's monitoring of certificates has no settings.";
    "telemetry.certificate.warning_threshold_days" Count "30"
        : "Tribune's monitoring of certificates has no settings.";
    "telemetry.certificate.info_threshold_days" Count "90"
        : "Tribune's monitoring of certificates has no settings.";
    "telemetry.certificate.exclude_auto_renewable" Bool "false"
        : "Tribune's monitoring of certificates has no settings.";
    "telemetry.circonus_api_app" Text "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_api_token" Secret "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_api_url" Text "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_broker_id" Text "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_broker_select_tag" Text "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_check_display_name" Text "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_check_force_metric_activation" Text ""
        : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_check_id" Text "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_check_instance_id" Text "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_check_search_tag" Text "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_check_tags" Text "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_submission_interval" Text "" : "Tribune does not send metrics to Circonus.";
    "telemetry.circonus_submission_url" Text "" : "Tribune does not send metrics to Circonus.";
}

settings! { AutopilotConfig "The settings of autopilot that a new cluster gets."
    cleanup_dead_servers "autopilot.cleanup_dead_servers" Bool "true"
        : "Removes a failed server from the cluster once enough others are running, as \
           `autopilot.min_quorum` defines. If you turn it off, you must remove failed servers \
           yourself.";
    last_contact_threshold "autopilot.last_contact_threshold" Duration "200ms"
        : "A server counts as unhealthy if it has been out of contact with the leader for longer \
           than this. Raise it if the network between your servers is slow.";
    max_trailing_logs "autopilot.max_trailing_logs" Count "250"
        : "A server counts as unhealthy if it is more than this many log entries behind the \
           leader.";
    min_quorum "autopilot.min_quorum" Count "0"
        : "The number of other voting servers that must be running before a failed one is removed. \
           With 0, that number is `bootstrap_expect`, and at least three.";
    server_stabilization_time "autopilot.server_stabilization_time" Duration "10s"
        : "How long a new server must be healthy before it gets a vote.";
    redundancy_zone_tag "autopilot.redundancy_zone_tag" Text "" no_effect
        : "Only in Consul Enterprise.";
    disable_upgrade_migration "autopilot.disable_upgrade_migration" Bool "false" no_effect
        : "Only in Consul Enterprise.";
    upgrade_version_tag "autopilot.upgrade_version_tag" Text "" no_effect
        : "Only in Consul Enterprise.";
}

settings! { BackupConfig "The backups that the leader makes."
    interval "backup.interval" Duration "1h" reload
        : "The time between two backups, at least one second. Use `\"0s\"` to turn scheduled \
           backups off.";
    directory "backup.directory" Path "" reload
        : "The directory in which the leader saves its backups. Set either this key or \
           `backup.command`.";
    command "backup.command" List "" reload
        : "A command and its arguments that receives each backup on its standard input, for \
           example to upload it. The environment variable `TRIBUNE_BACKUP_NAME` holds a file name \
           for it. The command must delete old backups itself.";
    keep "backup.keep" Count "24" reload
        : "How many backups to keep in `backup.directory`, or 0 for all of them. If you set only \
           `backup.keep_for`, their number is not limited.";
    keep_for "backup.keep_for" Duration "0s" reload
        : "How long to keep backups in `backup.directory`, such as `\"720h\"`, or zero for no \
           limit. If you also set `backup.keep`, a backup must be within both limits to be kept. \
           The newest backup is never deleted.";
    timeout "backup.timeout" Duration "10m" reload
        : "How long one backup may take before it counts as failed. Raise it for a large cluster \
           or a slow upload.";
}
