//! `DebugConfig` of `/v1/agent/self`: the settings that Consul shows, with the current values.
//!
//! It is built in three layers. `DEFAULTS` supplies every field. The fields listed in `KEYS` are
//! then copied from the configuration. Finally, the fields that must be computed are overwritten;
//! each of those is addressed by a JSON pointer such as `/TLS/NodeName`.
//!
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

use super::{PORT_DISABLED, revision};

/// Every field of `DebugConfig` with its default value. Tools that read it expect all the fields.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
const DEFAULTS: &str = include_str!("debug_config.json");

/// Maps each field of `DebugConfig` to the configuration key that supplies its value. The JSON is
/// nested in the same way as `DEFAULTS`.
const KEYS: &str = include_str!("debug_config_keys.json");

pub fn debug_config(api: &Api) -> Map<String, Value> {
    let mut document: Value = serde_json::from_slice(DEFAULTS.as_bytes()).unwrap_or_default();
    let keys: Value = serde_json::from_slice(KEYS.as_bytes()).unwrap_or_default();
    fill_in(&mut document, &keys, &api.config);
    let computed = [
        identity(api),
        addresses(&api.config),
        gossip_addresses(&api.config),
        reformatted(&api.config),
    ];
    for (path, value) in computed.into_iter().flatten() {
        if let Some(field) = document.pointer_mut(path) {
            *field = value;
        }
    }
    let Value::Object(mut document) = document else {
        return Map::new();
    };
    // The field `ServeConsulAgents` exists only in Tribune. Add it only if its setting is on, so
    // that by default the response has the same fields as Consul's.
    if api.config.join.serves_consul_agents {
        document.insert("ServeConsulAgents".to_owned(), true.into());
    }
    document
}

/// Overwrites the default values in `document` with the configured ones. `keys` is a JSON tree of
/// the same shape as `document`. Each of its leaves names the configuration key for the field at
/// that position.
fn fill_in(document: &mut Value, keys: &Value, config: &RuntimeConfig) {
    match keys {
        Value::String(key) => {
            if let Some(value) = setting(&config.settings, key) {
                *document = value;
            }
        }
        Value::Object(keys) => {
            for (name, inner_keys) in keys {
                if let Some(field) = document.get_mut(name) {
                    fill_in(field, inner_keys, config);
                }
            }
        }
        _ => {}
    }
}

/// Values for `DebugConfig`, each with the JSON pointer of the field that it replaces.
type Overrides = Vec<(&'static str, Value)>;

/// Returns the fields that describe the agent's identity, role and version.
fn identity(api: &Api) -> Overrides {
    let node = &api.config.node;
    let role = &api.config.role;
    let locality = match (&*node.region, &*node.zone) {
        ("", "") => Value::Null,
        (region, zone) => json!({ "Region": region, "Zone": zone }),
    };
    let raft_timeout = |millis: u64| -> Value {
        let span = Duration::from_millis(millis) * role.raft_multiplier;
        GoDuration::from(span).to_string().into()
    };
    vec![
        (
            "/ACLResolverSettings/Datacenter",
            node.datacenter.as_str().into(),
        ),
        ("/ACLResolverSettings/NodeName", node.name.as_str().into()),
        (
            "/Bootstrap",
            (role.bootstrap || role.bootstrap_expect == 1).into(),
        ),
        ("/BootstrapExpect", role.bootstrap_expect.into()),
        ("/BuildDate", Build::of_process().date.into()),
        (
            "/ConnectEnabled",
            api.config.security.connect_enabled.into(),
        ),
        ("/ConsulRaftElectionTimeout", raft_timeout(1000)),
        ("/ConsulRaftHeartbeatTimeout", raft_timeout(1000)),
        ("/ConsulRaftLeaderLeaseTimeout", raft_timeout(500)),
        ("/Datacenter", node.datacenter.as_str().into()),
        ("/DevMode", api.config.dev.into()),
        ("/LeaveOnTerm", role.leave_on_terminate.into()),
        ("/Locality", locality),
        ("/NodeID", api.membership.node_id.as_str().into()),
        ("/NodeName", node.name.as_str().into()),
        (
            "/PrimaryDatacenter",
            node.primary_datacenter.as_str().into(),
        ),
        ("/Revision", revision().into()),
        ("/ServerMode", role.server.into()),
        ("/SkipLeaveOnInt", role.skip_leave_on_interrupt.into()),
        ("/TLS/NodeName", node.name.as_str().into()),
        ("/TLS/ServerMode", role.server.into()),
        ("/Version", CONSUL_VERSION.into()),
    ]
}

/// Where the agent listens, and where others reach it.
fn addresses(config: &RuntimeConfig) -> Overrides {
    let network = &config.network;
    let tcp_urls = |addresses: &[ListenAddress]| -> Value {
        addresses
            .iter()
            .map(|address| format!("tcp://{address}"))
            .collect()
    };
    let tcp_and_udp_urls = |address| ["tcp", "udp"].map(|kind| format!("{kind}://{address}"));
    let port = |addresses| Value::from(first_port(addresses).map_or(PORT_DISABLED, i32::from));
    let advertise = network.advertise;
    let advertise_wan = network.advertise_wan;
    vec![
        ("/AdvertiseAddrLAN", advertise.to_string().into()),
        ("/AdvertiseAddrWAN", advertise_wan.to_string().into()),
        ("/BindAddr", network.bind.to_string().into()),
        (
            "/ClientAddrs",
            network.client.iter().map(ToString::to_string).collect(),
        ),
        (
            "/DNSAddrs",
            network.dns.iter().flat_map(tcp_and_udp_urls).collect(),
        ),
        (
            "/DNSPort",
            network
                .dns
                .first()
                .map_or(PORT_DISABLED, |address| i32::from(address.port()))
                .into(),
        ),
        (
            "/DNSRecursors",
            network.recursors.iter().map(ToString::to_string).collect(),
        ),
        ("/GRPCAddrs", tcp_urls(&network.grpc)),
        ("/GRPCPort", port(&network.grpc)),
        ("/GRPCTLSAddrs", tcp_urls(&network.grpc_tls)),
        ("/GRPCTLSPort", port(&network.grpc_tls)),
        ("/HTTPAddrs", tcp_urls(&network.http)),
        ("/HTTPPort", port(&network.http)),
        ("/HTTPSAddrs", tcp_urls(&network.https)),
        ("/HTTPSPort", port(&network.https)),
        (
            "/RPCAdvertiseAddr",
            format!("tcp://{advertise}:{}", network.server.port()).into(),
        ),
        ("/RPCBindAddr", format!("tcp://{}", network.server).into()),
        ("/ServerPort", network.server.port().into()),
        ("/TaggedAddresses", json!(tagged_addresses(config))),
    ]
}

/// The advertised address, the bound address and the port of LAN gossip and of WAN gossip.
fn gossip_addresses(config: &RuntimeConfig) -> Overrides {
    let network = &config.network;
    let lan_paths = ["/SerfAdvertiseAddrLAN", "/SerfBindAddrLAN", "/SerfPortLAN"];
    let wan_paths = ["/SerfAdvertiseAddrWAN", "/SerfBindAddrWAN", "/SerfPortWAN"];
    let mut overrides = Overrides::new();
    for (bound, advertised_ip, paths) in [
        (network.serf_lan, network.advertise, lan_paths),
        (network.serf_wan, network.advertise_wan, wan_paths),
    ] {
        let [advertise_path, bind_path, port_path] = paths;
        let port = bound.map_or(PORT_DISABLED, |address| i32::from(address.port()));
        let bind_url = bound.map(|address| format!("tcp://{address}"));
        overrides.push((
            advertise_path,
            format!("tcp://{advertised_ip}:{port}").into(),
        ));
        overrides.push((bind_path, bind_url.unwrap_or_default().into()));
        overrides.push((port_path, port.into()));
    }
    overrides
}

/// Returns the fields whose format in `DebugConfig` differs from that in the configuration.
fn reformatted(config: &RuntimeConfig) -> Overrides {
    let declared = config.declared.expose();
    let services: Vec<_> = declared
        .services
        .iter()
        .map(|service| &service.definition)
        .collect();
    let metric_prefixes = |sign: char| -> Value {
        config
            .telemetry
            .prefix_filter
            .iter()
            .filter_map(|rule| rule.strip_prefix(sign))
            .collect()
    };
    let raw = |key: &str| config.settings.get::<Value>(key);
    // Consul shows this mode as a number, in which 0 means disabled.
    let request_limits_mode = match raw("limits.request_limits.mode").as_str() {
        Some("permissive") => 1,
        Some("enforcing") => 2,
        _ => 0,
    };
    let segment_mb = raw("raft_logstore.wal.segment_size_mb")
        .as_u64()
        .unwrap_or_default();
    let segment_bytes = segment_mb << 20;
    let mut overrides = vec![
        ("/Checks", redacted(&declared.checks)),
        ("/DNSAltDomain", config.dns.alt_domain.as_str().into()),
        ("/DNSDomain", config.dns.domain.as_str().into()),
        ("/RaftLogStoreConfig/WAL/SegmentSize", segment_bytes.into()),
        ("/RequestLimitsMode", request_limits_mode.into()),
        ("/Services", redacted(&services)),
        ("/TLS/Domain", config.dns.domain.as_str().into()),
        ("/TLS/GRPC/CipherSuites", cipher_suites(config, "grpc")),
        ("/TLS/HTTPS/CipherSuites", cipher_suites(config, "https")),
        (
            "/TLS/InternalRPC/CipherSuites",
            cipher_suites(config, "internal_rpc"),
        ),
        ("/Telemetry/AllowedPrefixes", metric_prefixes('+')),
        (
            "/UIConfig/ContentPath",
            config.ui.content_path.as_str().into(),
        ),
        ("/Watches", redacted(config.watches.expose())),
    ];
    add_optional_settings(&mut overrides, config);
    if config.settings.is_set("telemetry.prefix_filter") {
        overrides.push(("/Telemetry/BlockedPrefixes", metric_prefixes('-')));
    }
    overrides
}

/// Adds three settings to `overrides`, the values that replace the defaults in `DebugConfig`. Each
/// is added only if the configuration has a value for it.
fn add_optional_settings(overrides: &mut Overrides, config: &RuntimeConfig) {
    for (path, key) in [
        ("/ConfigEntryBootstrap", "config_entries.bootstrap"),
        ("/ConnectCAConfig", "connect.ca_config"),
        (
            "/UIConfig/MetricsProxy/AddHeaders",
            "ui_config.metrics_proxy.add_headers",
        ),
    ] {
        if let Some(value) = setting(&config.settings, key) {
            overrides.push((path, value));
        }
    }
}

/// Lists the cipher suites of one block of the `tls` settings, such as `grpc`.
fn cipher_suites(config: &RuntimeConfig, block: &str) -> Value {
    let key = format!("tls.{block}.tls_cipher_suites");
    let configured = setting(&config.settings, &key).unwrap_or_default();
    let names = configured
        .as_str()
        .unwrap_or_default()
        .split(',')
        .map(str::trim);
    names.filter(|name| !name.is_empty()).collect()
}

/// Converts definitions of services, checks or watches to JSON, with their secrets hidden.
fn redacted(definitions: &impl serde::Serialize) -> Value {
    let text = to_json(definitions, Layout::Compact);
    without_secrets(serde_json::from_slice(&text).unwrap_or_default())
}
