//! The JSON types of a service's part in the mesh: proxy configuration, upstreams, exposed paths.
//!
//! Several types exist twice, because Consul's catalog and agent endpoints print the same data
//! differently. The forms for the agent's endpoints have names that start with `Agent`.
//!
//! Invariant: an empty `ConnectProxy` prints `Mode`, `MeshGateway` and `Expose` and no more.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::agent::ServiceDefinition;
use crate::json::is_default;
use crate::service::ServicePort;

/// The `Proxy` field of a service in the catalog.
///
/// Source: Consul's behaviour, as recorded in transcripts/catalog/basic.txt, Consul 2.1
/// documentation, "Catalog HTTP API".
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConnectProxy {
    #[serde(skip_serializing_if = "is_default", alias = "envoy_extensions")]
    pub envoy_extensions: Option<Vec<EnvoyExtension>>,
    #[serde(skip_serializing_if = "is_default", alias = "destination_service_name")]
    pub destination_service_name: String,
    #[serde(
        rename = "DestinationServiceID",
        skip_serializing_if = "is_default",
        alias = "destination_service_id"
    )]
    pub destination_service_id: String,
    #[serde(skip_serializing_if = "is_default", alias = "local_service_address")]
    pub local_service_address: String,
    #[serde(skip_serializing_if = "is_default", alias = "local_service_port")]
    pub local_service_port: i64,
    #[serde(skip_serializing_if = "is_default", alias = "local_service_ports")]
    pub local_service_ports: Option<Vec<ServicePort>>,
    #[serde(
        skip_serializing_if = "is_default",
        alias = "local_service_socket_path"
    )]
    pub local_service_socket_path: String,
    pub mode: String,
    #[serde(skip_serializing_if = "is_default")]
    pub config: Option<Map<String, Value>>,
    #[serde(skip_serializing_if = "is_default")]
    pub upstreams: Option<Vec<Upstream>>,
    #[serde(alias = "mesh_gateway")]
    pub mesh_gateway: MeshGateway,
    pub expose: Expose,
    #[serde(skip_serializing_if = "is_default", alias = "transparent_proxy")]
    pub transparent_proxy: TransparentProxy,
    #[serde(skip_serializing_if = "is_default", alias = "access_logs")]
    pub access_logs: AccessLogs,
}

/// The `Proxy` field of a service, as the agent's endpoints return it. Unlike `ConnectProxy`, it
/// omits an empty `Mode` and an upstream's empty `Datacenter`, always includes `ParsedFromCheck`,
/// and orders some fields differently. Serde takes the order and the omissions from the struct, so
/// this form and its parts need types of their own.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/registration.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentProxy {
    #[serde(skip_serializing_if = "is_default")]
    pub envoy_extensions: Option<Vec<EnvoyExtension>>,
    #[serde(skip_serializing_if = "is_default")]
    pub destination_service_name: String,
    #[serde(rename = "DestinationServiceID", skip_serializing_if = "is_default")]
    pub destination_service_id: String,
    #[serde(skip_serializing_if = "is_default")]
    pub local_service_address: String,
    #[serde(skip_serializing_if = "is_default")]
    pub local_service_port: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub local_service_ports: Option<Vec<ServicePort>>,
    #[serde(skip_serializing_if = "is_default")]
    pub local_service_socket_path: String,
    #[serde(skip_serializing_if = "is_default")]
    pub mode: String,
    #[serde(skip_serializing_if = "is_default")]
    pub transparent_proxy: TransparentProxy,
    #[serde(skip_serializing_if = "is_default")]
    pub config: Option<Map<String, Value>>,
    #[serde(skip_serializing_if = "is_default")]
    pub upstreams: Option<Vec<AgentUpstream>>,
    pub mesh_gateway: MeshGateway,
    pub expose: AgentExpose,
    #[serde(skip_serializing_if = "is_default")]
    pub access_logs: AccessLogs,
}

/// The configuration of an Envoy extension. Tribune stores it and returns it in the API, but never
/// applies it to a proxy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EnvoyExtension {
    pub name: String,
    pub required: bool,
    pub arguments: Option<Map<String, Value>>,
    #[serde(alias = "consul_version")]
    pub consul_version: String,
    #[serde(alias = "envoy_version")]
    pub envoy_version: String,
}

/// A destination that the application calls through its proxy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Upstream {
    #[serde(alias = "destination_type")]
    pub destination_type: String,
    #[serde(skip_serializing_if = "is_default", alias = "destination_namespace")]
    pub destination_namespace: String,
    #[serde(skip_serializing_if = "is_default", alias = "destination_partition")]
    pub destination_partition: String,
    #[serde(skip_serializing_if = "is_default", alias = "destination_peer")]
    pub destination_peer: String,
    #[serde(alias = "destination_name")]
    pub destination_name: String,
    #[serde(skip_serializing_if = "is_default", alias = "destination_port")]
    pub destination_port: String,
    pub datacenter: String,
    #[serde(skip_serializing_if = "is_default", alias = "local_bind_address")]
    pub local_bind_address: String,
    #[serde(skip_serializing_if = "is_default", alias = "local_bind_port")]
    pub local_bind_port: i64,
    #[serde(skip_serializing_if = "is_default", alias = "local_bind_socket_path")]
    pub local_bind_socket_path: String,
    #[serde(skip_serializing_if = "is_default", alias = "local_bind_socket_mode")]
    pub local_bind_socket_mode: String,
    #[serde(skip_serializing_if = "is_default")]
    pub config: Option<Map<String, Value>>,
    #[serde(alias = "mesh_gateway")]
    pub mesh_gateway: MeshGateway,
    #[serde(skip_serializing_if = "is_default")]
    pub centrally_configured: bool,
}

/// How calls to other datacenters use mesh gateways.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MeshGateway {
    #[serde(skip_serializing_if = "is_default")]
    pub mode: String,
}

/// The HTTP paths that a proxy opens to callers outside the mesh, such as health checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Expose {
    #[serde(skip_serializing_if = "is_default")]
    pub checks: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub paths: Option<Vec<ExposePath>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ExposePath {
    #[serde(skip_serializing_if = "is_default", alias = "listener_port")]
    pub listener_port: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub path: String,
    #[serde(skip_serializing_if = "is_default", alias = "local_path_port")]
    pub local_path_port: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: String,
    #[serde(skip_serializing_if = "is_default", alias = "parsed_from_check")]
    pub parsed_from_check: bool,
}

/// The settings of a proxy to which the application's traffic is redirected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TransparentProxy {
    #[serde(skip_serializing_if = "is_default", alias = "outbound_listener_port")]
    pub outbound_listener_port: i64,
    #[serde(skip_serializing_if = "is_default", alias = "dialed_directly")]
    pub dialed_directly: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AccessLogs {
    #[serde(skip_serializing_if = "is_default")]
    pub enabled: bool,
    #[serde(skip_serializing_if = "is_default", alias = "disable_listener_logs")]
    pub disable_listener_logs: bool,
    #[serde(rename = "Type", skip_serializing_if = "is_default")]
    pub kind: String,
    #[serde(skip_serializing_if = "is_default")]
    pub path: String,
    #[serde(
        rename = "JSONFormat",
        skip_serializing_if = "is_default",
        alias = "json_format"
    )]
    pub json_format: String,
    #[serde(skip_serializing_if = "is_default", alias = "text_format")]
    pub text_format: String,
}

/// [`Upstream`], as the agent prints it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentUpstream {
    #[serde(skip_serializing_if = "is_default")]
    pub destination_type: String,
    #[serde(skip_serializing_if = "is_default")]
    pub destination_partition: String,
    #[serde(skip_serializing_if = "is_default")]
    pub destination_namespace: String,
    #[serde(skip_serializing_if = "is_default")]
    pub destination_peer: String,
    pub destination_name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub destination_port: String,
    #[serde(skip_serializing_if = "is_default")]
    pub datacenter: String,
    #[serde(skip_serializing_if = "is_default")]
    pub local_bind_address: String,
    #[serde(skip_serializing_if = "is_default")]
    pub local_bind_port: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub local_bind_socket_path: String,
    #[serde(skip_serializing_if = "is_default")]
    pub local_bind_socket_mode: String,
    #[serde(skip_serializing_if = "is_default")]
    pub config: Option<Map<String, Value>>,
    pub mesh_gateway: MeshGateway,
    #[serde(skip_serializing_if = "is_default")]
    pub centrally_configured: bool,
}

/// [`Expose`], as the agent prints it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentExpose {
    #[serde(skip_serializing_if = "is_default")]
    pub checks: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub paths: Option<Vec<AgentExposePath>>,
}

/// [`ExposePath`], as the agent prints it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentExposePath {
    #[serde(skip_serializing_if = "is_default")]
    pub listener_port: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub path: String,
    #[serde(skip_serializing_if = "is_default")]
    pub local_path_port: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: String,
    pub parsed_from_check: bool,
}

/// The `Connect` field of a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceConnect {
    #[serde(skip_serializing_if = "is_default")]
    pub native: bool,
    #[serde(skip_serializing, alias = "sidecar_service")]
    pub sidecar_service: Option<Box<ServiceDefinition>>,
    #[serde(skip_serializing_if = "is_default")]
    pub peer_meta: Option<Map<String, Value>>,
}
