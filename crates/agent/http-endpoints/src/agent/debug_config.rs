//! `DebugConfig` of `/v1/agent/self`: the settings that Consul shows, with the current values.
//! Invariant: secrets never appear.

use std::time::Duration;

use serde_json::{Map, Value, json};
use tribune_api::duration::GoDuration;
use tribune_api::json::{Layout, to_json};
use tribune_api::version::CONSUL_VERSION;
use tribune_config::RuntimeConfig;
use tribune_config::display::{setting, without_secrets};
use tribune_config::runtime::ListenAddress;
use tribune_http_api::Api;
use tribune_membership::self_registration::{Build, first_port, tagged_addresses};

use super::revision;

/// The settings at their defaults: tools read this map and expect every name.
///
/// Source: transcripts/status/basic.txt.
const DEFAULTS: &str = include_str!("debug_config.json");

/// In the same form, the key of the configuration that each value comes from.
const KEYS: &str = include_str!("debug_config_keys.json");

pub fn debug_config(api: &Api) -> Map<String, Value> {
    let mut shown: Value = serde_json::from_slice(DEFAULTS.as_bytes()).unwrap_or_default();
    let keys: Value = serde_json::from_slice(KEYS.as_bytes()).unwrap_or_default();
    fill_in(&mut shown, &keys, &api.config);
    let computed = [identity(api), addresses(&api.config), definitions(&api.config)];
    for (path, value) in computed.into_iter().flatten() {
        if let Some(place) = shown.pointer_mut(path) {
            *place = value;
        }
    }
    let Value::Object(mut shown) = shown else { return Map::new() };
    // Consul has no such name, so it appears only when it is set.
    if api.config.join.serves_consul_agents {
        shown.insert("ServeConsulAgents".to_owned(), true.into());
    }
    shown
}

/// Replaces defaults by the values of their keys.
fn fill_in(shown: &mut Value, keys: &Value, config: &RuntimeConfig) {
    match keys {
        Value::String(key) => {
            if let Some(value) = setting(&config.settings, key) {
                *shown = value;
            }
        }
        Value::Object(keys) => {
            for (name, keys) in keys {
                if let Some(shown) = shown.get_mut(name) {
                    fill_in(shown, keys, config);
                }
            }
        }
        _ => {}
    }
}

type Shown = Vec<(&'static str, Value)>;

/// What the agent is.
fn identity(api: &Api) -> Shown {
    let (node, role) = (&api.config.node, &api.config.role);
    let locality = match (&*node.region, &*node.zone) {
        ("", "") => Value::Null,
        (region, zone) => json!({ "Region": region, "Zone": zone }),
    };
    let scaled = |millis: u64| -> Value {
        let span = Duration::from_millis(millis) * role.raft_multiplier;
        GoDuration::from(span).to_string().into()
    };
    vec![
        ("/ACLResolverSettings/Datacenter", node.datacenter.as_str().into()),
        ("/ACLResolverSettings/NodeName", node.name.as_str().into()),
        ("/Bootstrap", (role.bootstrap || role.bootstrap_expect == 1).into()),
        ("/BootstrapExpect", role.bootstrap_expect.into()),
        ("/BuildDate", Build::of_process().date.into()),
        ("/ConnectEnabled", api.config.security.connect_enabled.into()),
        ("/ConsulRaftElectionTimeout", scaled(1000)),
        ("/ConsulRaftHeartbeatTimeout", scaled(1000)),
        ("/ConsulRaftLeaderLeaseTimeout", scaled(500)),
        ("/Datacenter", node.datacenter.as_str().into()),
        ("/DevMode", api.config.dev.into()),
        ("/LeaveOnTerm", role.leave_on_terminate.into()),
        ("/Locality", locality),
        ("/NodeID", api.membership.node_id.as_str().into()),
        ("/NodeName", node.name.as_str().into()),
        ("/PrimaryDatacenter", node.primary_datacenter.as_str().into()),
        ("/Revision", revision().into()),
        ("/ServerMode", role.server.into()),
        ("/SkipLeaveOnInt", role.skip_leave_on_interrupt.into()),
        ("/TLS/NodeName", node.name.as_str().into()),
        ("/TLS/ServerMode", role.server.into()),
        ("/Version", CONSUL_VERSION.into()),
    ]
}

/// Where the agent listens, and where others reach it.
fn addresses(config: &RuntimeConfig) -> Shown {
    let network = &config.network;
    let tcp = |addresses: &[ListenAddress]| -> Value {
        addresses.iter().map(|address| format!("tcp://{address}")).collect()
    };
    let urls = |address| ["tcp", "udp"].map(|kind| format!("{kind}://{address}"));
    let port = |addresses| Value::from(first_port(addresses).map_or(-1, i32::from));
    let (advertise, advertise_wan) = (network.advertise, network.advertise_wan);
    let mut shown = vec![
        ("/AdvertiseAddrLAN", advertise.to_string().into()),
        ("/AdvertiseAddrWAN", advertise_wan.to_string().into()),
        ("/BindAddr", network.bind.to_string().into()),
        ("/ClientAddrs", network.client.iter().map(ToString::to_string).collect()),
        ("/DNSAddrs", network.dns.iter().flat_map(urls).collect()),
        ("/DNSPort", network.dns.first().map_or(-1, |address| i32::from(address.port())).into()),
        ("/DNSRecursors", network.recursors.iter().map(ToString::to_string).collect()),
        ("/GRPCAddrs", tcp(&network.grpc)),
        ("/GRPCPort", port(&network.grpc)),
        ("/GRPCTLSAddrs", tcp(&network.grpc_tls)),
        ("/GRPCTLSPort", port(&network.grpc_tls)),
        ("/HTTPAddrs", tcp(&network.http)),
        ("/HTTPPort", port(&network.http)),
        ("/HTTPSAddrs", tcp(&network.https)),
        ("/HTTPSPort", port(&network.https)),
        ("/RPCAdvertiseAddr", format!("tcp://{advertise}:{}", network.server.port()).into()),
        ("/RPCBindAddr", format!("tcp://{}", network.server).into()),
        ("/ServerPort", network.server.port().into()),
        ("/TaggedAddresses", json!(tagged_addresses(config))),
    ];
    let lan_paths = ["/SerfAdvertiseAddrLAN", "/SerfBindAddrLAN", "/SerfPortLAN"];
    let wan_paths = ["/SerfAdvertiseAddrWAN", "/SerfBindAddrWAN", "/SerfPortWAN"];
    for (gossip, reached_at, [advertised, bound, port]) in
        [(network.serf_lan, advertise, lan_paths), (network.serf_wan, advertise_wan, wan_paths)]
    {
        let number = gossip.map_or(-1, |address| i32::from(address.port()));
        shown.push((advertised, format!("tcp://{reached_at}:{number}").into()));
        let url = gossip.map(|address| format!("tcp://{address}"));
        shown.push((bound, url.unwrap_or_default().into()));
        shown.push((port, number.into()));
    }
    shown
}

/// Values with a form of their own.
fn definitions(config: &RuntimeConfig) -> Shown {
    let declared = config.declared.expose();
    let services: Vec<_> = declared.services.iter().map(|service| &service.definition).collect();
    let filter = |sign: char| -> Value {
        config.telemetry.prefix_filter.iter().filter_map(|rule| rule.strip_prefix(sign)).collect()
    };
    let raw = |key: &str| config.settings.get::<Value>(key);
    let suites = |block: &str| -> Value {
        let key = format!("tls.{block}.tls_cipher_suites");
        let shown = setting(&config.settings, &key).unwrap_or_default();
        let names = shown.as_str().unwrap_or_default().split(',').map(str::trim);
        names.filter(|name| !name.is_empty()).collect()
    };
    let mode = match raw("limits.request_limits.mode").as_str() {
        Some("permissive") => 1,
        Some("enforcing") => 2,
        _ => 0,
    };
    let segment_mb = raw("raft_logstore.wal.segment_size_mb").as_u64().unwrap_or_default();
    let mut shown = vec![
        ("/Checks", hidden(&declared.checks)),
        ("/DNSAltDomain", config.dns.alt_domain.as_str().into()),
        ("/DNSDomain", config.dns.domain.as_str().into()),
        ("/RaftLogStoreConfig/WAL/SegmentSize", (segment_mb << 20).into()),
        ("/RequestLimitsMode", mode.into()),
        ("/Services", hidden(&services)),
        ("/TLS/Domain", config.dns.domain.as_str().into()),
        ("/TLS/GRPC/CipherSuites", suites("grpc")),
        ("/TLS/HTTPS/CipherSuites", suites("https")),
        ("/TLS/InternalRPC/CipherSuites", suites("internal_rpc")),
        ("/Telemetry/AllowedPrefixes", filter('+')),
        ("/UIConfig/ContentPath", config.ui.content_path.as_str().into()),
        ("/Watches", hidden(config.watches.expose())),
    ];
    for (path, key) in [
        ("/ConfigEntryBootstrap", "config_entries.bootstrap"),
        ("/ConnectCAConfig", "connect.ca_config"),
        ("/UIConfig/MetricsProxy/AddHeaders", "ui_config.metrics_proxy.add_headers"),
    ] {
        shown.extend(setting(&config.settings, key).map(|value| (path, value)));
    }
    if config.settings.is_set("telemetry.prefix_filter") {
        shown.push(("/Telemetry/BlockedPrefixes", filter('-')));
    }
    shown
}

/// Definitions without their secrets.
fn hidden(definitions: &impl serde::Serialize) -> Value {
    let text = to_json(definitions, Layout::Compact);
    without_secrets(serde_json::from_slice(&text).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use tribune_config::table::{Row, find, rows};

    use super::*;
    use crate::tests::memory::api;

    #[tokio::test]
    async fn the_current_settings_are_shown() {
        let shown = Value::from(debug_config(&api(
            r#"log_level = "WARN" node_meta { rack = "r7" } enable_local_script_checks = true
               dns_config { node_ttl = "30s" only_passing = true service_ttl { web = "5s" } }
               limits { kv_max_value_size = 7 } telemetry { prefix_filter = ["+a", "-b"] }
               tls { defaults { ca_file = "ca.pem" tls_cipher_suites = "A, B" } }
               performance { raft_multiplier = 3 } encrypt = "pUqJrVyVRj5jsiYEkM/tFQ=="
               locality { region = "r" }
               service { name = "web" port = 80 token = "s3cret" check { ttl = "5s" } }
               check { name = "x" ttl = "5s" token = "s3cret" }
               watches = [{ type = "nodes" args = ["true"] token = "s3cret" }]"#,
        )));
        for (path, expected) in [
            ("/Logging/LogLevel", json!("WARN")),
            ("/NodeMeta", json!({ "rack": "r7" })),
            ("/EnableLocalScriptChecks", json!(true)),
            ("/DNSNodeTTL", json!("30s")),
            ("/DNSOnlyPassing", json!(true)),
            ("/DNSServiceTTL", json!({ "web": "5s" })),
            ("/KVMaxValueSize", json!(7)),
            ("/Telemetry/AllowedPrefixes", json!(["a"])),
            ("/Telemetry/BlockedPrefixes", json!(["b"])),
            ("/TLS/HTTPS/CAFile", json!("ca.pem")),
            ("/TLS/HTTPS/CipherSuites", json!(["A", "B"])),
            ("/EncryptKey", json!("hidden")),
            ("/ConsulRaftElectionTimeout", json!("3s")),
            ("/Locality/Region", json!("r")),
            ("/Services/0/Name", json!("web")),
            ("/Services/0/Token", json!("hidden")),
            ("/Checks/0/TTL", json!("5s")),
            ("/Watches/0/type", json!("nodes")),
        ] {
            assert_eq!(shown.pointer(path), Some(&expected), "{path}");
        }
        let text = shown.to_string();
        assert!(!text.contains("s3cret") && !text.contains("pUqJr"), "{text}");
    }

    /// The keys of the configuration in [`KEYS`], with their paths.
    fn leaves(keys: &Value, path: &str, found: &mut Vec<(String, String)>) {
        match keys {
            Value::String(key) => found.push((path.to_owned(), key.clone())),
            Value::Object(keys) => {
                keys.iter().for_each(|(name, keys)| leaves(keys, &format!("{path}/{name}"), found));
            }
            other => panic!("{path}: {other}"),
        }
    }

    #[test]
    fn every_setting_with_an_effect_is_shown() {
        let (defaults, keys) = (DEFAULTS.parse::<Value>().unwrap(), KEYS.parse().unwrap());
        let mut found = Vec::new();
        leaves(&keys, "", &mut found);
        for (path, key) in &found {
            assert!(defaults.pointer(path).is_some(), "Consul has no {path}");
            assert!(find(key).is_some(), "the table lacks {key}");
        }
        let is_shown = |row: &&Row| {
            found.iter().any(|(_, key)| key == row.key)
                || OTHERWISE.iter().any(|prefix| row.key.starts_with(prefix))
        };
        let current = rows().filter(|row| row.used && row.alias_of.is_none());
        let missing: Vec<&str> = current.filter(|row| !is_shown(row)).map(|row| row.key).collect();
        assert_eq!(missing, Vec::<&str>::new());
    }

    /// The beginnings of keys that are computed, that may hold a secret, or that Consul lacks.
    const OTHERWISE: &[&str] = &[
        "acl.initial_file",
        "audit.",
        "auto_encrypt.token",
        "connect.ca_config",
        "hardened",
        "keeper",
        "kv_replication",
        "dns_config.prefer_zone",
        "paths_relative_to_file",
        "addresses.",
        "advertise_addr",
        "backup.",
        "bind_addr",
        "client_addr",
        "ports.",
        "serf_",
        "node_name",
        "node_id",
        "datacenter",
        "primary_datacenter",
        "locality.",
        "tagged_addresses",
        "recursors",
        "server",
        "bootstrap",
        "leave_on_terminate",
        "skip_leave_on_interrupt",
        "feature_gates.",
        "domain",
        "alt_domain",
        "service",
        "check",
        "tls.",
        "telemetry.prefix_filter",
        "connect.enabled",
        "connect.run_sidecars",
        "config_entries.bootstrap",
        "ui_config.content_path",
        "ui_config.read_only",
        "flap.",
        "load_balancer",
        "sync",
        "watches",
        "performance.raft_multiplier",
        "gossip_label",
        "serve_consul_agents",
        "start_in_standby",
        "limits.request_limits.mode",
    ];
}
