//! The JSON types of the catalog: nodes, services and their registration.
//! A field that is `null` in one answer and `[]` in another is an `Option`.
//! Invariant: fields stand in the order Consul prints them.

pub mod metadata;
pub mod rules;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::health::HealthCheck;
pub use crate::service::{NodeService, ServiceAddress, ServiceNode, ServicePort, Weights};

pub type TextMap = BTreeMap<String, String>;

/// A node, in `catalog/nodes`, inside other answers, and in transactions.
///
/// Source: Consul's behaviour, as recorded in transcripts/catalog/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Node {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub address: String,
    pub datacenter: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub partition: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub peer_name: String,
    pub tagged_addresses: Option<TextMap>,
    pub meta: Option<TextMap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locality: Option<Locality>,
    pub create_index: u64,
    pub modify_index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Locality {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub region: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub zone: String,
}

/// The response of `catalog/node/<name>`: a node, and its services by id.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeServices {
    pub node: Option<Node>,
    pub services: Option<BTreeMap<String, NodeService>>,
}

/// The response of `catalog/node-services/<name>`: a node, and a list of its services.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeServiceList {
    pub node: Option<Node>,
    pub services: Option<Vec<NodeService>>,
}

/// The body of `PUT /v1/catalog/register`.
///
/// Source: Consul's behaviour, as recorded in transcripts/catalog/basic.txt, Consul 2.1
/// documentation, "Catalog HTTP API".
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CatalogRegistration {
    #[serde(rename = "ID")]
    pub id: String,
    pub datacenter: String,
    pub node: String,
    pub address: String,
    pub tagged_addresses: Option<TextMap>,
    pub node_meta: Option<TextMap>,
    pub service: Option<NodeService>,
    pub check: Option<HealthCheck>,
    pub checks: Option<Vec<HealthCheck>>,
    pub locality: Option<Locality>,
    pub skip_node_update: bool,
    pub partition: String,
    pub peer_name: String,
    pub write_request: WriteRequest,
    pub create_index: u64,
    pub modify_index: u64,
}

/// Limits the memory that the tags of one service take. Each check of the service repeats the
/// tags, and each query for a tag searches them.
pub const TAGS_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of checks in one registration.
pub const CHECKS_MAX: usize = 256;

/// Returns an error message if a service has too many bytes of tags, or too many checks.
pub fn definition_complaint(tags: Option<&[String]>, check_count: usize) -> Option<String> {
    let tag_bytes = |tag: &String| size_of::<String>() + tag.len();
    let bytes: usize = tags.unwrap_or_default().iter().map(tag_bytes).sum();
    if bytes > TAGS_BYTES_MAX {
        return Some(format!(
            "Invalid Tags: they take {bytes} bytes, but the limit is {TAGS_BYTES_MAX}"
        ));
    }
    if check_count > CHECKS_MAX {
        return Some(format!(
            "Invalid Checks: there are {check_count}, at most {CHECKS_MAX} are allowed"
        ));
    }
    None
}

/// The body of `PUT /v1/catalog/deregister`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CatalogDeregistration {
    pub node: String,
    /// The address is accepted but ignored, as in Consul.
    pub address: String,
    pub datacenter: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    #[serde(rename = "CheckID")]
    pub check_id: String,
    pub partition: String,
    pub peer_name: String,
    pub write_request: WriteRequest,
}

/// The token that old clients send in the body of a catalog write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WriteRequest {
    pub token: String,
}
