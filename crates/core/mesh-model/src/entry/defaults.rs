//! The configuration entries `service-defaults` and `proxy-defaults`.
//!
//! In `objects!`, each field is followed by its JSON key, and may have flags in brackets:
//! - `Always`: the field is encoded even if it is zero or empty.
//! - `NoEffect`: the field is stored, but no proxy applies it.
//! - `OnlyEnvoy`: Envoy applies the field, but the built-in proxy does not.
//!
//! In `keywords!`, each variant is followed by the word that stands for it in JSON.

use super::{FailoverPolicy, KindOf, LocalityPolicy, OpaqueMap, StringMap};
use crate::Protocol;
use crate::codec::{Keyword, Nanos, Opaque, keywords, objects};

objects! {
    pub struct ServiceDefaults {
        pub kind: KindOf<ServiceDefaults> = "Kind",
        pub name: String = "Name",
        pub protocol: Keyword<Protocol> = "Protocol" [Always],
        pub mode: Keyword<ProxyMode> = "Mode",
        pub transparent_proxy: TransparentProxy = "TransparentProxy" [NoEffect],
        pub mutual_tls_mode: Keyword<MutualTlsMode> = "MutualTLSMode",
        pub mesh_gateway: MeshGateway = "MeshGateway",
        pub expose: Expose = "Expose",
        pub external_sni: String = "ExternalSNI" [NoEffect],
        pub upstream_config: Option<UpstreamDefaults> = "UpstreamConfig",
        pub destination: Option<ExternalDestination> = "Destination" [NoEffect],
        pub max_inbound_connections: i64 = "MaxInboundConnections",
        pub local_connect_timeout_ms: i64 = "LocalConnectTimeoutMs",
        pub local_request_timeout_ms: i64 = "LocalRequestTimeoutMs",
        pub balance_inbound: Keyword<ConnectionBalance> = "BalanceInboundConnections" [NoEffect],
        pub rate_limits: Opaque = "RateLimits",
        pub envoy_extensions: Vec<EnvoyExtension> = "EnvoyExtensions" [NoEffect],
        pub max_request_headers_kb: u32 = "MaxRequestHeadersKB" [NoEffect],
        pub meta: StringMap = "Meta",
    }

    pub struct ProxyDefaults {
        pub kind: KindOf<ProxyDefaults> = "Kind",
        pub name: String = "Name",
        /// Free-form proxy settings, which the API returns as written. [`crate::settings`] decodes
        /// them.
        pub config: Option<OpaqueMap> = "Config" [Always],
        pub mode: Keyword<ProxyMode> = "Mode",
        pub transparent_proxy: TransparentProxy = "TransparentProxy" [NoEffect],
        pub mutual_tls_mode: Keyword<MutualTlsMode> = "MutualTLSMode",
        pub mesh_gateway: MeshGateway = "MeshGateway",
        pub expose: Expose = "Expose",
        pub access_logs: AccessLogs = "AccessLogs",
        pub envoy_extensions: Vec<EnvoyExtension> = "EnvoyExtensions" [NoEffect],
        pub failover_policy: Option<FailoverPolicy> = "FailoverPolicy" [NoEffect],
        pub prioritize_by_locality: Option<LocalityPolicy> = "PrioritizeByLocality" [NoEffect],
        pub meta: StringMap = "Meta",
    }

    pub struct TransparentProxy {
        pub outbound_listener_port: i64 = "OutboundListenerPort",
        pub dialed_directly: bool = "DialedDirectly",
    }

    pub struct MeshGateway {
        pub mode: Keyword<GatewayMode> = "Mode",
    }

    pub struct Expose {
        pub checks: bool = "Checks" [NoEffect],
        pub paths: Vec<ExposePath> = "Paths",
    }

    pub struct ExposePath {
        pub listener_port: i64 = "ListenerPort",
        pub path: String = "Path",
        pub local_path_port: i64 = "LocalPathPort",
        pub protocol: Keyword<Protocol> = "Protocol",
        pub parsed_from_check: bool = "ParsedFromCheck",
    }

    pub struct UpstreamDefaults {
        pub overrides: Vec<UpstreamOverride> = "Overrides",
        pub defaults: Option<UpstreamOverride> = "Defaults",
    }

    pub struct UpstreamOverride {
        pub name: String = "Name",
        pub peer: String = "Peer" [Always, NoEffect],
        pub envoy_listener_json: String = "EnvoyListenerJSON" [NoEffect],
        pub envoy_cluster_json: String = "EnvoyClusterJSON" [NoEffect],
        pub protocol: Keyword<Protocol> = "Protocol",
        pub connect_timeout_ms: i64 = "ConnectTimeoutMs",
        pub limits: Option<UpstreamLimits> = "Limits",
        pub passive_health_check: Option<PassiveHealthCheck> = "PassiveHealthCheck" [OnlyEnvoy],
        pub mesh_gateway: MeshGateway = "MeshGateway" [NoEffect],
        pub balance_outbound: Keyword<ConnectionBalance> = "BalanceOutboundConnections" [NoEffect],
    }

    pub struct UpstreamLimits {
        pub max_connections: Option<i64> = "MaxConnections",
        pub max_pending_requests: Option<i64> = "MaxPendingRequests" [OnlyEnvoy],
        pub max_concurrent_requests: Option<i64> = "MaxConcurrentRequests",
        pub passive_health_check: Option<PassiveHealthCheck> = "PassiveHealthCheck" [NoEffect],
    }

    pub struct PassiveHealthCheck {
        pub interval: Nanos = "Interval",
        pub max_failures: u32 = "MaxFailures",
        pub enforcing_consecutive_5xx: Option<u32> = "EnforcingConsecutive5xx",
        pub enforcing_gateway_failure: Option<u32> = "EnforcingConsecutiveGatewayFailure",
        pub consecutive_5xx: Option<u32> = "Consecutive5xx",
        pub consecutive_gateway_failure: Option<u32> = "ConsecutiveGatewayFailure",
        pub max_ejection_percent: Option<u32> = "MaxEjectionPercent",
        pub base_ejection_time: Option<Nanos> = "BaseEjectionTime",
    }

    pub struct ExternalDestination {
        pub addresses: Vec<String> = "Addresses",
        pub port: i64 = "Port",
    }

    pub struct EnvoyExtension {
        pub name: String = "Name" [Always],
        pub required: bool = "Required" [Always],
        pub arguments: Option<OpaqueMap> = "Arguments" [Always],
        pub consul_version: String = "ConsulVersion" [Always],
        pub envoy_version: String = "EnvoyVersion" [Always],
    }

    pub struct AccessLogs {
        pub enabled: bool = "Enabled",
        pub disable_listener_logs: bool = "DisableListenerLogs",
        pub sink: Keyword<LogSinkType> = "Type",
        pub path: String = "Path",
        pub json_format: String = "JSONFormat" [OnlyEnvoy],
        pub text_format: String = "TextFormat" [OnlyEnvoy],
    }
}

keywords! {
    pub enum ProxyMode {
        Direct = "direct",
        Transparent = "transparent",
    }

    pub enum MutualTlsMode {
        Strict = "strict",
        Permissive = "permissive",
    }

    /// Which mesh gateway carries calls to another datacenter.
    pub enum GatewayMode {
        None = "none",
        Local = "local",
        Remote = "remote",
    }

    pub enum ConnectionBalance {
        Exact = "exact_balance",
    }

    pub enum LogSinkType {
        Stdout = "stdout",
        Stderr = "stderr",
        File = "file",
    }
}
