//! Decodes the `Config` field of a proxy or an upstream. Consul stores this field as it was
//! written, matches its keys without regard to case, and accepts numbers as strings or floats.
//!
//! In `objects!`, each field is followed by its JSON key. `[OnlyEnvoy]` marks a setting that the
//! built-in proxy ignores, and `[NoEffect]` one that no proxy applies.
//!
//! Invariant: every key either takes effect or is reported in the [`Findings`].
//! Source: Consul 2.1 documentation, "Envoy proxy configuration reference".

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};
use tribune_api::duration::GoDuration;
use tribune_api::schema::is_same_field;
use tribune_balancer_core::limits::{IpNet, LimitError, Limits, parse_network};

use crate::Protocol;
use crate::codec::{self, Decoder, Field, FieldFlag, Keyword, Opaque, Word as _, objects};
use crate::entry::{MeshGateway, OpaqueMap, PassiveHealthCheck, ProxyDefaults, UpstreamLimits};

/// A `Config` field as raw JSON, before it is decoded.
pub type RawConfig = Map<String, Value>;

objects! {
    pub struct ProxyConfig {
        pub protocol: Keyword<Protocol> = "protocol",
        pub bind_address: String = "bind_address",
        pub bind_port: u16 = "bind_port",
        pub local_connect_timeout_ms: u64 = "local_connect_timeout_ms",
        pub local_request_timeout_ms: u64 = "local_request_timeout_ms",
        /// The idle timeout towards the local application. 0 disables Envoy's default timeout.
        pub local_idle_timeout_ms: Option<u64> = "local_idle_timeout_ms" [OnlyEnvoy],
        pub max_inbound_connections: u64 = "max_inbound_connections",
        /// The timeout for a gateway's connections to services.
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
        /// Consul's setting for replacing Envoy's inbound listener with a custom one. Tribune never
        /// installs the custom listener. Since that listener might have restricted access, a proxy
        /// that has this setting denies all callers, to be safe.
        pub public_listener_json: Opaque = "envoy_public_listener_json" [NoEffect],
    }

    /// An additional address on which a gateway listens.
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

/// The decoded `Config` of a proxy.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProxySettings {
    pub config: ProxyConfig,
    /// The timeouts and limits of the built-in proxy. Users set them in the `Config` map of the
    /// proxy's registration. The keys are the names that Tribune's load balancer uses for the same
    /// settings, except that a timeout is given in milliseconds and its key ends in `_ms`, as in
    /// `idle_timeout_ms`.
    pub limits: Limits,
    /// The parsed form of `config.trusted_proxies`.
    pub trusted_networks: Vec<IpNet>,
}

/// The proxy settings that are ignored, invalid or adjusted, each identified by its field path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    pub without_effect: Vec<String>,
    pub only_for_envoy: Vec<String>,
    /// One message for each invalid setting, with its path and what its value must be.
    pub invalid: Vec<String>,
    /// One message for each setting that is out of range, with its path and the value used instead.
    pub adjusted: Vec<String>,
}

impl ProxySettings {
    /// Decodes a proxy's `Config`. An invalid value is reported in `findings`, and its setting
    /// keeps the default.
    pub fn read(raw: &RawConfig, findings: &mut Findings) -> ProxySettings {
        let mut limits = Limits::default();
        let mut other_keys = raw.clone();
        other_keys.retain(|key, value| {
            let is_limit = read_limit(&mut limits, key, value, findings);
            !is_limit
        });

        let mut config: ProxyConfig = findings.decode(other_keys, "Config");
        config.protocol = findings.protocol(&config.protocol, "Config.protocol");
        note_zero_idle_timeout(&config, findings);
        findings.adjusted.extend(limits.warning());

        let mut trusted_networks = Vec::new();
        for text in &config.trusted_proxies {
            match parse_network(text) {
                Ok(network) => trusted_networks.push(network),
                Err(error) => findings.invalid.push(format!("trusted_proxies: {error}")),
            }
        }
        ProxySettings {
            config,
            limits,
            trusted_networks,
        }
    }
}

/// Adds `local_idle_timeout_ms = 0` to `findings`, so that the user learns that only Envoy applies
/// this setting. The decoder already reports other values of it. It misses zero because it takes
/// zero to mean "unset", which is not true of this timeout.
fn note_zero_idle_timeout(config: &ProxyConfig, findings: &mut Findings) {
    if config.local_idle_timeout_ms == Some(0) {
        findings
            .only_for_envoy
            .push("Config.local_idle_timeout_ms".to_owned());
    }
}

/// Returns true if this key of `Config` sets one of the built-in proxy's [`Limits`].
pub fn is_limit(key: &str) -> bool {
    let is_count = |name: &str| is_same_field(name, key);
    let is_time = |name: &str| is_same_field(&format!("{name}_ms"), key);
    Limits::count_names().any(is_count) || Limits::time_names().any(is_time)
}

/// Returns true if `key` names a limit. Its value is then stored in `limits` or, if it is invalid,
/// reported in `findings`.
fn read_limit(limits: &mut Limits, key: &str, value: &Value, findings: &mut Findings) -> bool {
    let reason = match set_limit(limits, key, value) {
        Ok(()) => return true,
        Err(LimitError::Unknown) => return false,
        Err(LimitError::Time) => "must be a number of milliseconds".to_owned(),
        Err(error) => error.to_string(),
    };
    findings.invalid.push(format!("{key} = {value} {reason}"));
    true
}

fn set_limit(limits: &mut Limits, key: &str, value: &Value) -> Result<(), LimitError> {
    if let Some(name) = Limits::count_names().find(|name| is_same_field(name, key)) {
        return limits.set_count(name, decode_number(value));
    }
    let name = Limits::time_names()
        .find(|name| is_same_field(&format!("{name}_ms"), key))
        .ok_or(LimitError::Unknown)?;
    limits.set_time(name, decode_number(value).map(Duration::from_millis))
}

/// Returns `None` for `null`, for an empty string, and for anything but a non-negative integer.
fn decode_number(value: &Value) -> Option<u64> {
    let mut decoder = Decoder::default();
    let number = codec::decode::<Option<u64>>(value, &mut decoder);
    if decoder.has_errors() || *value == "" {
        return None;
    }
    number
}

impl UpstreamConfig {
    /// Decodes an upstream's `Config`. An invalid value is reported in `findings`, and its setting
    /// keeps the default.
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

    /// Returns the `protocol` from this entry's `Config`, without converting it to lower case.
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
    /// Records the fields within `root` that are set but have no effect, apply only to Envoy, or
    /// are out of range. `path` is the prefix of the recorded field paths.
    pub fn add_marked(&mut self, root: &dyn Field, path: &str) {
        self.without_effect
            .append(&mut codec::marked_paths(root, path, FieldFlag::NoEffect));
        self.only_for_envoy
            .append(&mut codec::marked_paths(root, path, FieldFlag::OnlyEnvoy));
        self.adjusted.append(&mut crate::adjusted::find(root, path));
    }

    /// Decodes the `Config` at `path`, and records its unknown keys, invalid values and ignored
    /// settings.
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

    /// Parses a protocol without regard to case. An unknown protocol is recorded as invalid, and is
    /// treated as TCP.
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
