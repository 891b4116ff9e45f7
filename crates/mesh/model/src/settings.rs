//! The field `Config` of a proxy and of an upstream. Consul stores it as it was written, and reads
//! its keys in any case, with numbers as strings or floats.
//!
//! Invariant: each key is used, or is in the [`Findings`].
//! Source: Consul 2.1 documentation, "Envoy proxy configuration reference".

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};
use tribune_api::duration::GoDuration;
use tribune_api::schema::is_same_field;
use tribune_balancer_core::limits::{IpNet, LimitError, Limits, parse_network};

use crate::Protocol;
use crate::codec::{self, Decoder, Field, Keyword, Mark, Opaque, Word as _, objects};
use crate::entry::{MeshGateway, OpaqueMap, PassiveHealthCheck, ProxyDefaults, UpstreamLimits};

/// A `Config` before it is read.
pub type RawConfig = Map<String, Value>;

objects! {
    pub struct ProxyConfig {
        pub protocol: Keyword<Protocol> = "protocol",
        pub bind_address: String = "bind_address",
        pub bind_port: u16 = "bind_port",
        pub local_connect_timeout_ms: u64 = "local_connect_timeout_ms",
        pub local_request_timeout_ms: u64 = "local_request_timeout_ms",
        /// 0 turns Envoy's default off.
        pub local_idle_timeout_ms: Option<u64> = "local_idle_timeout_ms" [OnlyEnvoy],
        pub max_inbound_connections: u64 = "max_inbound_connections",
        /// For a gateway's connections to services.
        pub connect_timeout_ms: u64 = "connect_timeout_ms",
        pub trusted_proxies: Vec<String> = "trusted_proxies",
        pub gateway_bindings: BTreeMap<String, Binding> = "envoy_gateway_bind_addresses",
        pub gateway_no_default_bind: bool = "envoy_gateway_no_default_bind",
        pub prometheus_address: String = "envoy_prometheus_bind_addr",
        pub stats_address: String = "envoy_stats_bind_addr" [OnlyEnvoy],
        pub stats_tags: Vec<String> = "envoy_stats_tags" [OnlyEnvoy],
        pub stats_flush_interval: GoDuration = "envoy_stats_flush_interval" [OnlyEnvoy],
        pub stats_config_json: String = "envoy_stats_config_json" [OnlyEnvoy],
        pub statsd_url: String = "envoy_statsd_url" [OnlyEnvoy],
        pub dogstatsd_url: String = "envoy_dogstatsd_url" [OnlyEnvoy],
        pub tracing_json: String = "envoy_tracing_json" [OnlyEnvoy],
        pub extra_stats_sinks_json: String = "envoy_extra_stats_sinks_json" [OnlyEnvoy],
        pub extra_clusters_json: String = "envoy_extra_static_clusters_json" [OnlyEnvoy],
        pub extra_listeners_json: String = "envoy_extra_static_listeners_json" [OnlyEnvoy],
        /// It may restrict access, so a proxy that has it denies all callers.
        pub public_listener_json: Opaque = "envoy_public_listener_json" [NoEffect],
    }

    /// A further address of a gateway.
    pub struct Binding {
        pub address: String = "Address",
        pub port: u16 = "Port",
    }

    pub struct UpstreamConfig {
        pub protocol: Keyword<Protocol> = "protocol",
        pub connect_timeout_ms: u64 = "connect_timeout_ms",
        pub limits: UpstreamLimits = "limits",
        pub passive_health_check: PassiveHealthCheck = "passive_health_check" [OnlyEnvoy],
        pub mesh_gateway: MeshGateway = "mesh_gateway",
    }
}

/// All that the `Config` of a proxy says.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProxySettings {
    pub config: ProxyConfig,
    /// They have the names of a load balancer's limits, with times in milliseconds.
    pub limits: Limits,
    pub trusted_networks: Vec<IpNet>,
}

/// The settings that are not obeyed, by their paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    pub without_effect: Vec<String>,
    pub only_for_envoy: Vec<String>,
    /// Each is a path, and what its value must be.
    pub invalid: Vec<String>,
    /// Each is a path, and the value that counts in place of its own.
    pub adjusted: Vec<String>,
}

impl ProxySettings {
    /// A value that cannot be used leaves the default.
    pub fn read(raw: &RawConfig, findings: &mut Findings) -> ProxySettings {
        let mut limits = Limits::default();
        let mut others = raw.clone();
        others.retain(|key, value| match set_limit(&mut limits, key, value) {
            Ok(()) => false,
            Err(LimitError::Unknown) => true,
            Err(why) => {
                let why = match why {
                    LimitError::Time => "must be a number of milliseconds".to_owned(),
                    why => why.to_string(),
                };
                findings.invalid.push(format!("{key} = {value} {why}"));
                false
            }
        });
        let mut config: ProxyConfig = findings.decode(others, "Config");
        config.protocol = findings.protocol(&config.protocol, "Config.protocol");
        // Zero has a meaning here, but counts as unset for the marks.
        if config.local_idle_timeout_ms == Some(0) {
            findings
                .only_for_envoy
                .push("Config.local_idle_timeout_ms".to_owned());
        }
        findings.adjusted.extend(limits.warning());
        let mut trusted_networks = Vec::new();
        for text in &config.trusted_proxies {
            match parse_network(text) {
                Ok(network) => trusted_networks.push(network),
                Err(why) => findings.invalid.push(format!("trusted_proxies: {why}")),
            }
        }
        ProxySettings {
            config,
            limits,
            trusted_networks,
        }
    }
}

/// True for a key of `Config` that sets one of the built-in proxy's [`Limits`].
pub fn is_limit(key: &str) -> bool {
    // Any result but `Unknown` shows that the key exists.
    set_limit(&mut Limits::default(), key, &Value::Null) != Err(LimitError::Unknown)
}

fn set_limit(limits: &mut Limits, key: &str, value: &Value) -> Result<(), LimitError> {
    let number = || {
        let mut decoder = Decoder::default();
        let number = codec::decode::<Option<u64>>(value, &mut decoder);
        number.filter(|_| !decoder.has_errors() && *value != "")
    };
    if let Some(name) = Limits::count_names().find(|name| is_same_field(name, key)) {
        return limits.set_count(name, number());
    }
    let name = Limits::time_names().find(|name| is_same_field(&format!("{name}_ms"), key));
    limits.set_time(
        name.ok_or(LimitError::Unknown)?,
        number().map(Duration::from_millis),
    )
}

impl UpstreamConfig {
    /// A value that cannot be used leaves the default.
    pub fn read(raw: &RawConfig, findings: &mut Findings) -> UpstreamConfig {
        let config: UpstreamConfig = findings.decode(raw.clone(), "Upstreams.Config");
        let protocol = findings.protocol(&config.protocol, "Upstreams.Config.protocol");
        UpstreamConfig { protocol, ..config }
    }
}

impl ProxyDefaults {
    pub fn raw_config(&self) -> RawConfig {
        self.config.as_ref().map(raw_config).unwrap_or_default()
    }

    /// The protocol in its `Config`, as it was written.
    pub fn protocol(&self) -> Keyword<Protocol> {
        let mut raw = self.raw_config();
        raw.retain(|key, _| is_same_field(key, "protocol"));
        codec::decode_checked::<ProxyConfig>(&raw.into()).protocol
    }
}

pub fn raw_config(map: &OpaqueMap) -> RawConfig {
    map.iter()
        .map(|(key, Opaque(value))| (key.clone(), value.clone()))
        .collect()
}

impl Findings {
    /// Adds the fields that are marked and set, or out of bounds. Their paths begin with `path`.
    pub fn add_marked(&mut self, root: &dyn Field, path: &str) {
        self.without_effect
            .append(&mut codec::marked_paths(root, path, Mark::NoEffect));
        self.only_for_envoy
            .append(&mut codec::marked_paths(root, path, Mark::OnlyEnvoy));
        self.adjusted.append(&mut crate::adjusted::find(root, path));
    }

    fn decode<T: Field + Default>(&mut self, raw: RawConfig, path: &str) -> T {
        let mut decoder = Decoder::at(path);
        let decoded = codec::decode(&raw.into(), &mut decoder);
        self.without_effect
            .extend(decoder.unknown_keys.into_iter().map(|key| key.path));
        self.invalid
            .extend(decoder.mistakes.iter().map(codec::Mistake::explained));
        self.add_marked(&decoded, path);
        decoded
    }

    /// A protocol in any case. An unknown one is passed on as bytes.
    pub fn protocol(&mut self, given: &Keyword<Protocol>, path: &str) -> Keyword<Protocol> {
        let protocol = given.to_lowercase();
        if !protocol.is_unknown() {
            return protocol;
        }
        let choices = Protocol::listed();
        self.invalid.push(format!(
            "{path} = {:?} must be one of {choices}",
            given.as_str()
        ));
        Protocol::Tcp.into()
    }
}
