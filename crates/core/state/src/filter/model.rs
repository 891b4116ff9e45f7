//! The selectors that a filter can use on each kind of row, such as `Node.Meta`. The selectors are
//! the fields of the row's API type, so a new field gets a selector without a change in this file.
//!
//! Source: Consul 2.1 documentation of each endpoint, "supported selectors".

use std::sync::LazyLock;

use serde::de::DeserializeOwned;
use tribune_api::agent::Member;
use tribune_api::catalog::{Node, NodeService, ServiceNode};
use tribune_api::health::{CheckServiceNode, HealthCheck};
use tribune_api::internal;
use tribune_api::schema::{Field, Schema};

/// Describes the fields of one kind of row, which a filter can select.
#[derive(Debug)]
pub struct Model {
    /// A unique name for this kind of row. It distinguishes filters that have the same text but
    /// apply to different kinds of rows.
    pub name: &'static str,
    /// The names and types of the fields that the HTTP API shows for this kind of row.
    pub schema: LazyLock<Schema>,
    /// Maps a top-level field of the API type to its path in the serialised row.
    pub(super) path: fn(&'static str) -> Vec<&'static str>,
}

/// The fields of a node that a filter can use, for the endpoint `catalog/nodes`.
pub static NODE: Model = Model::new::<Node>("node", same_path);
/// The fields of a node's service that a filter can use, for `catalog/node`,
/// `catalog/node-services` and `agent/services`.
pub static NODE_SERVICE: Model = Model::new::<NodeService>("node service", same_path);
/// The fields of a health check that a filter can use, for `health/node`, `health/checks`,
/// `health/state` and `agent/checks`.
pub static CHECK: Model = Model::new::<HealthCheck>("check", same_path);
/// The fields that a filter can use on a service instance with its node and checks, for
/// `health/service` and `internal/ui/services`.
pub static INSTANCE: Model = Model::new::<CheckServiceNode>("instance", same_path);
/// The fields that a filter can use for `catalog/service`, `catalog/connect` and
/// `catalog/services`. These endpoints show an instance and its node as one flat object. The filter
/// runs on the same nested rows as for [`INSTANCE`], so each flat field is mapped to its nested
/// path.
pub static SERVICE_NODE: Model = Model::new::<ServiceNode>("service node", service_node_path);
/// The fields that a filter can use on a node with its services and checks, for
/// `internal/ui/nodes`.
pub static NODE_INFO: Model = Model::new::<internal::NodeInfo>("node info", node_info_path);
/// The model of a member of the gossip pool, for `agent/members`.
pub static MEMBER: Model = Model::new::<Member>("member", same_path);

/// Every kind of row that can be filtered. A serialised filter names its kind of row, and
/// deserialisation looks that name up here.
pub(super) static MODELS: [&Model; 7] = [
    &NODE,
    &NODE_SERVICE,
    &CHECK,
    &INSTANCE,
    &SERVICE_NODE,
    &NODE_INFO,
    &MEMBER,
];

fn same_path(name: &'static str) -> Vec<&'static str> {
    vec![name]
}

/// Maps a field of the flat `ServiceNode` to its path in a row with a nested node and service.
fn service_node_path(name: &'static str) -> Vec<&'static str> {
    match name {
        "NodeMeta" => vec!["Node", "Meta"],
        "ServiceName" => vec!["Service", "Service"],
        _ => match name.strip_prefix("Service") {
            Some(service_field) => vec!["Service", service_field],
            None => vec!["Node", name],
        },
    }
}

/// Maps a field of `NodeInfo` to its path in a row that nests the node's own fields under `Node`.
fn node_info_path(name: &'static str) -> Vec<&'static str> {
    match name {
        "Services" | "Checks" => vec![name],
        _ => vec!["Node", name],
    }
}

/// The fields that a filter cannot select, because Consul has no selector for them or they belong
/// to Consul Enterprise.
const NOT_SELECTED: [&str; 12] = [
    "CreateIndex",
    "ModifyIndex",
    "Partition",
    "Definition",
    "Config",
    "EnvoyExtensions",
    "AccessLogs",
    "SidecarService",
    "PeerMeta",
    "AI",
    "ServiceAI",
    "LocalServicePorts",
];

impl Model {
    /// Creates a model whose selectors are the fields of the API type `T`.
    pub const fn new<T: DeserializeOwned>(
        name: &'static str,
        path: fn(&'static str) -> Vec<&'static str>,
    ) -> Model {
        Model {
            name,
            schema: LazyLock::new(Schema::of::<T>),
            path,
        }
    }

    /// Looks up the field `name` of the type `object`. Returns `None` if a filter cannot select it.
    pub fn field(&self, object: &str, name: &str) -> Option<(&'static str, &Field)> {
        let mut fields = self.schema.fields(object).iter();
        let field = fields.find(|field| field.names.first() == Some(&name))?;
        // Return the schema's copy of the name rather than `name`. It is `'static`, so a compiled
        // filter can keep it without allocating.
        let field_name = field.names.first()?;
        if NOT_SELECTED.contains(field_name) {
            return None;
        }
        Some((field_name, field))
    }
}
