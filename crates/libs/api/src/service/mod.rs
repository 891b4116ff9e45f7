//! All JSON types of a service. To add a field, add it to each type here that should have it.
//! Configuration files, filters, hashes, catalog rows and snapshots pick it up from these types.
//! Invariant: fields stand in the order in which Consul prints them.

pub mod ai;
pub mod panic_threshold;
pub mod proxy;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::ai::ServiceAi;
use crate::agent::CheckDefinition;
use crate::catalog::{Locality, TextMap};
use crate::json::is_default;
use crate::proxy::{AgentProxy, ConnectProxy, ServiceConnect};

/// The body of `PUT /v1/agent/service/register`, and `SidecarService` within it.
///
/// Source: Consul 2.1 documentation, "Service registration"; recording agent/registration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceDefinition {
    #[serde(skip_serializing_if = "is_default")]
    pub kind: String,
    #[serde(rename = "ID", skip_serializing_if = "is_default")]
    pub id: String,
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub tags: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    pub address: String,
    #[serde(skip_serializing_if = "is_default", alias = "tagged_addresses")]
    pub tagged_addresses: Option<BTreeMap<String, ServiceAddress>>,
    #[serde(skip_serializing_if = "is_default")]
    pub meta: Option<TextMap>,
    #[serde(skip_serializing_if = "is_default")]
    pub port: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub ports: Option<Vec<ServicePort>>,
    #[serde(skip_serializing_if = "is_default", alias = "socket_path")]
    pub socket_path: String,
    #[serde(skip_serializing_if = "is_default")]
    pub check: Option<CheckDefinition>,
    #[serde(skip_serializing_if = "is_default")]
    pub checks: Option<Vec<CheckDefinition>>,
    #[serde(skip_serializing_if = "is_default")]
    pub weights: Option<Weights>,
    #[serde(skip_serializing_if = "is_default")]
    pub token: String,
    #[serde(skip_serializing_if = "is_default", alias = "enable_tag_override")]
    pub enable_tag_override: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub locality: Option<Locality>,
    #[serde(skip_serializing_if = "is_default")]
    pub proxy: Option<ConnectProxy>,
    #[serde(skip_serializing_if = "is_default")]
    pub connect: Option<ServiceConnect>,
    #[serde(rename = "AI", skip_serializing_if = "is_default")]
    pub ai: Option<Box<ServiceAi>>,
}

impl ServiceDefinition {
    /// Defines a service on the agent's own machine. The id of the service defaults to its name.
    pub fn new(name: impl Into<String>, port: u16) -> Self {
        ServiceDefinition {
            name: name.into(),
            port: port.into(),
            ..ServiceDefinition::default()
        }
    }
}

/// A service as its agent shows it. `Tags` and `Meta` are never null.
///
/// Source: Consul's responses, as recorded in the test file transcripts/agent/service.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentService {
    #[serde(skip_serializing_if = "is_default")]
    pub kind: String,
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    pub tags: Vec<String>,
    pub meta: TextMap,
    pub port: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub ports: Option<Vec<ServicePort>>,
    pub address: String,
    #[serde(skip_serializing_if = "is_default")]
    pub socket_path: String,
    #[serde(skip_serializing_if = "is_default")]
    pub tagged_addresses: Option<BTreeMap<String, ServiceAddress>>,
    pub weights: Weights,
    pub enable_tag_override: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub create_index: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub modify_index: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub content_hash: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<AgentProxy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connect: Option<ServiceConnect>,
    #[serde(skip_serializing_if = "is_default")]
    pub peer_name: String,
    #[serde(rename = "AI", skip_serializing_if = "is_default")]
    pub ai: Option<Box<ServiceAi>>,
    #[serde(skip_serializing_if = "is_default")]
    pub datacenter: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locality: Option<Locality>,
}

/// A service of a node, in `catalog/node`, `health/service` and transactions.
///
/// Source: Consul's recorded responses in transcripts/catalog/basic.txt and txn/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeService {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    pub tags: Option<Vec<String>>,
    pub address: String,
    #[serde(skip_serializing_if = "is_default", alias = "tagged_addresses")]
    pub tagged_addresses: Option<BTreeMap<String, ServiceAddress>>,
    pub meta: Option<TextMap>,
    #[serde(skip_serializing_if = "is_default")]
    pub port: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub ports: Option<Vec<ServicePort>>,
    #[serde(skip_serializing_if = "String::is_empty", alias = "socket_path")]
    pub socket_path: String,
    pub weights: Option<Weights>,
    #[serde(alias = "enable_tag_override")]
    pub enable_tag_override: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locality: Option<Locality>,
    pub proxy: ConnectProxy,
    pub connect: ServiceConnect,
    #[serde(rename = "AI", skip_serializing_if = "is_default")]
    pub ai: Option<Box<ServiceAi>>,
    pub peer_name: String,
    pub create_index: u64,
    pub modify_index: u64,
}

/// An element of the response of `/v1/catalog/service/<name>`: the fields of a node and of a
/// service in one flat object. `CreateIndex` and `ModifyIndex` are those of the service.
///
/// Source: Consul's responses, as recorded in the test file transcripts/catalog/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceNode {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub address: String,
    pub datacenter: String,
    pub tagged_addresses: Option<TextMap>,
    pub node_meta: Option<TextMap>,
    pub service_kind: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    pub service_name: String,
    pub service_tags: Option<Vec<String>>,
    pub service_address: String,
    #[serde(skip_serializing_if = "is_default")]
    pub service_tagged_addresses: Option<BTreeMap<String, ServiceAddress>>,
    pub service_weights: Weights,
    pub service_meta: Option<TextMap>,
    pub service_port: i64,
    pub service_ports: Option<Vec<ServicePort>>,
    pub service_socket_path: String,
    pub service_enable_tag_override: bool,
    pub service_proxy: ConnectProxy,
    pub service_connect: ServiceConnect,
    pub service_locality: Option<Locality>,
    #[serde(rename = "ServiceAI", skip_serializing_if = "is_default")]
    pub service_ai: Option<Box<ServiceAi>>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub peer_name: String,
    pub create_index: u64,
    pub modify_index: u64,
}

/// The weight of a service instance in DNS SRV records, while its health is `passing` and while it
/// is `warning`. A service that is registered without weights gets 1 for both states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Weights {
    pub passing: i64,
    pub warning: i64,
}

impl Weights {
    pub const ONE: Weights = Weights {
        passing: 1,
        warning: 1,
    };
}

/// An address of a service under a name such as `wan`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceAddress {
    pub address: String,
    pub port: i64,
}

/// A named port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServicePort {
    pub name: String,
    pub port: i64,
    pub default: bool,
}
