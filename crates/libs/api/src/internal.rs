//! The JSON types of `/v1/internal/ui/`, which the web interface uses.
//! Invariant: fields are declared in the order in which Consul prints them.

use serde::{Deserialize, Serialize};

use crate::catalog::{NodeService, TextMap};
use crate::health::HealthCheck;

/// A node with its services and checks: `ui/nodes`, `ui/node/<name>`.
///
/// Source: Consul's behaviour, as recorded in transcripts/internal/ui.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeInfo {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub peer_name: String,
    pub address: String,
    pub tagged_addresses: Option<TextMap>,
    pub meta: Option<TextMap>,
    pub services: Vec<NodeService>,
    pub checks: Vec<HealthCheck>,
}

/// A summary of all instances of a service: `ui/services`.
///
/// Source: Consul's behaviour, as recorded in transcripts/internal/ui.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceSummary {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    pub name: String,
    pub datacenter: String,
    pub tags: Option<Vec<String>>,
    pub nodes: Vec<String>,
    pub external_sources: Option<Vec<String>>,
    pub instance_count: usize,
    pub checks_passing: usize,
    pub checks_warning: usize,
    pub checks_critical: usize,
    pub gateway_config: GatewayConfig,
    pub transparent_proxy: bool,
    pub connect_native: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub peer_name: String,
    pub connected_with_proxy: bool,
    pub connected_with_gateway: bool,
}

/// The gateway settings of a service. The object is always empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct GatewayConfig {}

/// The response of `ui/catalog-overview`: health counts for the whole catalog. All fields are
/// null until the catalog has been counted for the first time.
///
/// Source: Consul's behaviour, as recorded in transcripts/internal/ui.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CatalogOverview {
    pub nodes: Option<Vec<HealthSummary>>,
    pub services: Option<Vec<HealthSummary>>,
    pub checks: Option<Vec<HealthSummary>>,
}

/// The number of nodes, instances or checks by state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HealthSummary {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    pub total: usize,
    pub passing: usize,
    pub warning: usize,
    pub critical: usize,
}

/// The upstreams and downstreams of a service: `ui/service-topology/<name>`.
///
/// Source: Consul's behaviour, as recorded in transcripts/internal/ui.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceTopology {
    pub protocol: String,
    pub transparent_proxy: bool,
    pub upstreams: Vec<ServiceSummary>,
    pub downstreams: Vec<ServiceSummary>,
    #[serde(rename = "FilteredByACLs")]
    pub filtered_by_acls: bool,
}
