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

/// Every field of `DebugConfig` with its default value. Tools that read it expect all the fields.
///
/// Source: transcripts/status/basic.txt.
const DEFAULTS: &str = include_str!("debug_config.json");

/// Maps each field of `DebugConfig` to the configuration key that supplies its value. The JSON is
/// nested in the same way as `DEFAULTS`.
const KEYS: &str = include_str!("debug_config_keys.json");

pub fn debug_config(api: &Api) -> Map<String, Value> {
    let mut shown: Value = serde_json::from_slice(DEFAULTS.as_bytes()).unwrap_or_default();
    let keys: Value = serde_json::from_slice(KEYS.as_bytes()).unwrap_or_default();
    fill_in(&mut shown, &keys, &api.config);
    let computed = [
        identity(api),
        addresses(&api.config),
        definitions(&api.config),
    ];
    for (path, value) in computed.into_iter().flatten() {
        if let Some(place) = shown.pointer_mut(path) {
            *place = value;
        }
    }
    let Value::Object(mut shown) = shown else {
        return Map::new();
    };
    // Consul has no `ServeConsulAgents` field, so it appears only when it is enabled.
    if api.config.join.serves_consul_agents {
        shown.insert("ServeConsulAgents".to_owned(), true.into());
    }
    shown
}

/// Overwrites the default values in `shown` with the configured ones. `keys` is a JSON tree of the
/// same shape as `shown`. Each of its leaves names the configuration key for the field at that
/// position.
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

/// Values for `DebugConfig`, each with the JSON pointer of the field that it replaces.
type Shown = Vec<(&'static str, Value)>;

/// Returns the fields that describe the agent's identity, role and version.
fn identity(api: &Api) -> Shown {
    let node = &api.config.node;
    let role = &api.config.role;
    let locality = match (&*node.region, &*node.zone) {
        ("", "") => Value::Null,
        (region, zone) => json!({ "Region": region, "Zone": zone }),
    };
    let scaled = |millis: u64| -> Value {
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
        ("/ConsulRaftElectionTimeout", scaled(1000)),
        ("/ConsulRaftHeartbeatTimeout", scaled(1000)),
        ("/ConsulRaftLeaderLeaseTimeout", scaled(500)),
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
fn addresses(config: &RuntimeConfig) -> Shown {
    let network = &config.network;
    let tcp = |addresses: &[ListenAddress]| -> Value {
        addresses
            .iter()
            .map(|address| format!("tcp://{address}"))
            .collect()
    };
    let urls = |address| ["tcp", "udp"].map(|kind| format!("{kind}://{address}"));
    let port = |addresses| Value::from(first_port(addresses).map_or(-1, i32::from));
    let advertise = network.advertise;
    let advertise_wan = network.advertise_wan;
    let mut shown = vec![
        ("/AdvertiseAddrLAN", advertise.to_string().into()),
        ("/AdvertiseAddrWAN", advertise_wan.to_string().into()),
        ("/BindAddr", network.bind.to_string().into()),
        (
            "/ClientAddrs",
            network.client.iter().map(ToString::to_string).collect(),
        ),
        ("/DNSAddrs", network.dns.iter().flat_map(urls).collect()),
        (
            "/DNSPort",
            network
                .dns
                .first()
                .map_or(-1, |address| i32::from(address.port()))
                .into(),
        ),
        (
            "/DNSRecursors",
            network.recursors.iter().map(ToString::to_string).collect(),
        ),
        ("/GRPCAddrs", tcp(&network.grpc)),
        ("/GRPCPort", port(&network.grpc)),
        ("/GRPCTLSAddrs", tcp(&network.grpc_tls)),
        ("/GRPCTLSPort", port(&network.grpc_tls)),
        ("/HTTPAddrs", tcp(&network.http)),
        ("/HTTPPort", port(&network.http)),
        ("/HTTPSAddrs", tcp(&network.https)),
        ("/HTTPSPort", port(&network.https)),
        (
            "/RPCAdvertiseAddr",
            format!("tcp://{advertise}:{}", network.server.port()).into(),
        ),
        ("/RPCBindAddr", format!("tcp://{}", network.server).into()),
        ("/ServerPort", network.server.port().into()),
        ("/TaggedAddresses", json!(tagged_addresses(config))),
    ];
    let lan_paths = ["/SerfAdvertiseAddrLAN", "/SerfBindAddrLAN", "/SerfPortLAN"];
    let wan_paths = ["/SerfAdvertiseAddrWAN", "/SerfBindAddrWAN", "/SerfPortWAN"];
    for (gossip, reached_at, [advertised, bound, port]) in [
        (network.serf_lan, advertise, lan_paths),
        (network.serf_wan, advertise_wan, wan_paths),
    ] {
        let number = gossip.map_or(-1, |address| i32::from(address.port()));
        shown.push((advertised, format!("tcp://{reached_at}:{number}").into()));
        let url = gossip.map(|address| format!("tcp://{address}"));
        shown.push((bound, url.unwrap_or_default().into()));
        shown.push((port, number.into()));
    }
    shown
}

/// Returns the fields whose format in `DebugConfig` differs from that in the configuration.
fn definitions(config: &RuntimeConfig) -> Shown {
    let declared = config.declared.expose();
    let services: Vec<_> = declared
        .services
        .iter()
        .map(|service| &service.definition)
        .collect();
    let prefixes = |sign: char| -> Value {
        config
            .telemetry
            .prefix_filter
            .iter()
            .filter_map(|rule| rule.strip_prefix(sign))
            .collect()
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
    let segment_mb = raw("raft_logstore.wal.segment_size_mb")
        .as_u64()
        .unwrap_or_default();
    let mut shown = vec![
        ("/Checks", redacted(&declared.checks)),
        ("/DNSAltDomain", config.dns.alt_domain.as_str().into()),
        ("/DNSDomain", config.dns.domain.as_str().into()),
        (
            "/RaftLogStoreConfig/WAL/SegmentSize",
            (segment_mb << 20).into(),
        ),
        ("/RequestLimitsMode", mode.into()),
        ("/Services", redacted(&services)),
        ("/TLS/Domain", config.dns.domain.as_str().into()),
        ("/TLS/GRPC/CipherSuites", suites("grpc")),
        ("/TLS/HTTPS/CipherSuites", suites("https")),
        ("/TLS/InternalRPC/CipherSuites", suites("internal_rpc")),
        ("/Telemetry/AllowedPrefixes", prefixes('+')),
        (
            "/UIConfig/ContentPath",
            config.ui.content_path.as_str().into(),
        ),
        ("/Watches", redacted(config.watches.expose())),
    ];
    for (path, key) in [
        ("/ConfigEntryBootstrap", "config_entries.bootstrap"),
        ("/ConnectCAConfig", "connect.ca_config"),
        (
            "/UIConfig/MetricsProxy/AddHeaders",
            "ui_config.metrics_proxy.add_headers",
        ),
    ] {
        if let Some(value) = setting(&config.settings, key) {
            shown.push((path, value));
        }
    }
    if config.settings.is_set("telemetry.prefix_filter") {
        shown.push(("/Telemetry/BlockedPrefixes", prefixes('-')));
    }
    shown
}

/// Converts definitions of services, checks or watches to JSON, with their secrets hidden.
fn redacted(definitions: &impl serde::Serialize) -> Value {
    let text = to_json(definitions, Layout::Compact);
    without_secrets(serde_json::from_slice(&text).unwrap_or_default())
}
