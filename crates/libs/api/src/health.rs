//! The JSON types of health: checks, their definitions, and instances with their checks.
//! Invariant: fields stand in the order Consul prints them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::catalog::{Node, NodeService};
use crate::duration::GoDuration;
use crate::duration::json::{as_nanos, as_text};
use crate::json::is_default;

/// A health check, as the catalog stores it.
///
/// Source: Consul's behaviour, as recorded in transcripts/health/basic.txt,
/// transcripts/txn/basic.txt (`ServiceTags` is null there).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HealthCheck {
    pub node: String,
    #[serde(rename = "CheckID")]
    pub check_id: String,
    pub name: String,
    pub status: String,
    pub notes: String,
    pub output: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    pub service_name: String,
    pub service_tags: Option<Vec<String>>,
    #[serde(rename = "Type")]
    pub kind: String,
    pub interval: String,
    pub timeout: String,
    pub exposed_port: i64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub peer_name: String,
    pub definition: HealthCheckDefinition,
    pub create_index: u64,
    pub modify_index: u64,
}

/// The definition of a health check that is registered in the catalog, such as its URL and its
/// interval. It is empty for checks that an agent runs.
///
/// Clients send more fields here than Consul documents, so the JSON decoder ignores unknown fields
/// in this type. The decoder finds the type by its name, so update `LENIENT_TYPES` if you rename
/// it.
///
/// Source: Consul's behaviour, as recorded in transcripts/txn/more.txt, Consul 2.1 documentation,
/// "Catalog HTTP API".
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HealthCheckDefinition {
    #[serde(skip_serializing_if = "is_default", serialize_with = "as_text")]
    pub interval: GoDuration,
    #[serde(skip_serializing_if = "is_default", serialize_with = "as_text")]
    pub timeout: GoDuration,
    #[serde(skip_serializing_if = "is_default", serialize_with = "as_text")]
    pub deregister_critical_service_after: GoDuration,
    #[serde(rename = "HTTP", skip_serializing_if = "is_default")]
    pub http: String,
    #[serde(rename = "TLSServerName", skip_serializing_if = "is_default")]
    pub tls_server_name: String,
    #[serde(rename = "TLSSkipVerify", skip_serializing_if = "is_default")]
    pub tls_skip_verify: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub header: Option<BTreeMap<String, Vec<String>>>,
    #[serde(skip_serializing_if = "is_default")]
    pub method: String,
    #[serde(skip_serializing_if = "is_default")]
    pub body: String,
    #[serde(skip_serializing_if = "is_default")]
    pub disable_redirects: bool,
    #[serde(rename = "TCP", skip_serializing_if = "is_default")]
    pub tcp: String,
    #[serde(rename = "TCPUseTLS", skip_serializing_if = "is_default")]
    pub tcp_use_tls: bool,
    #[serde(rename = "UDP", skip_serializing_if = "is_default")]
    pub udp: String,
    #[serde(rename = "H2PING", skip_serializing_if = "is_default")]
    pub h2ping: String,
    #[serde(rename = "OSService", skip_serializing_if = "is_default")]
    pub os_service: String,
    #[serde(rename = "H2PingUseTLS", skip_serializing_if = "is_default")]
    pub h2ping_use_tls: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub output_max_size: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub script_args: Option<Vec<String>>,
    #[serde(rename = "DockerContainerID", skip_serializing_if = "is_default")]
    pub docker_container_id: String,
    #[serde(skip_serializing_if = "is_default")]
    pub shell: String,
    #[serde(rename = "GRPC", skip_serializing_if = "is_default")]
    pub grpc: String,
    #[serde(rename = "GRPCUseTLS", skip_serializing_if = "is_default")]
    pub grpc_use_tls: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub alias_node: String,
    #[serde(skip_serializing_if = "is_default")]
    pub alias_service: String,
    #[serde(skip_serializing_if = "is_default")]
    pub session_name: String,
    #[serde(
        rename = "TTL",
        skip_serializing_if = "is_default",
        serialize_with = "as_nanos"
    )]
    pub ttl: GoDuration,
}

/// An element of `health/service`: a service instance, its node, and the checks of both.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CheckServiceNode {
    pub node: Node,
    pub service: NodeService,
    pub checks: Vec<HealthCheck>,
}

impl CheckServiceNode {
    /// Returns the host and the port of the instance. An instance without an address of its own
    /// uses the address of its node.
    pub fn address(&self) -> String {
        let host = match self.service.address.as_str() {
            "" => &self.node.address,
            address => address,
        };
        crate::address::host_and_port(host, self.service.port)
    }
}

pub const STATUS_PASSING: &str = "passing";
pub const STATUS_WARNING: &str = "warning";
pub const STATUS_CRITICAL: &str = "critical";
pub const STATUS_MAINTENANCE: &str = "maintenance";
