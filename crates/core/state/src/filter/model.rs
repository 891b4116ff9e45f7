//! The selectors of each kind of row. They are the fields of its API type, so that a new field has
//! a selector without a change here.
//!
//! Source: Consul 2.1 documentation of each endpoint, "supported selectors".

use std::sync::LazyLock;

use serde::de::DeserializeOwned;
use tribune_api::agent::Member;
use tribune_api::catalog::{Node, NodeService, ServiceNode};
use tribune_api::health::{CheckServiceNode, HealthCheck};
use tribune_api::internal;
use tribune_api::schema::{Field, Schema};

/// The fields of a kind of row.
#[derive(Debug)]
pub struct Model {
    /// A unique name: filters with the same text and different models are not equal.
    pub name: &'static str,
    /// The fields of the API type.
    pub schema: LazyLock<Schema>,
    /// The path of a field of the type in the row.
    pub(super) path: fn(&'static str) -> Vec<&'static str>,
}

/// A node: `catalog/nodes`.
pub static NODE: Model = Model::new::<Node>("node", itself);
/// A service of a node: `catalog/node`, `catalog/node-services`, `agent/services`.
pub static NODE_SERVICE: Model = Model::new::<NodeService>("node service", itself);
/// A check: `health/node`, `health/checks`, `health/state`, `agent/checks`.
pub static CHECK: Model = Model::new::<HealthCheck>("check", itself);
/// An instance with its node and its checks: `health/service`, `internal/ui/services`.
pub static INSTANCE: Model = Model::new::<CheckServiceNode>("instance", itself);
/// An instance and its node, flat: `catalog/service`, `catalog/connect`, `catalog/services`. Its
/// rows are the same as for [`INSTANCE`].
pub static SERVICE_NODE: Model = Model::new::<ServiceNode>("service node", |name| match name {
    "NodeMeta" => vec!["Node", "Meta"],
    "ServiceName" => vec!["Service", "Service"],
    _ => match name.strip_prefix("Service") {
        Some(service_field) => vec!["Service", service_field],
        None => vec!["Node", name],
    },
});
/// A node with its services and checks: `internal/ui/nodes`.
pub static NODE_INFO: Model = Model::new::<internal::NodeInfo>("node info", |name| match name {
    "Services" | "Checks" => vec![name],
    _ => vec!["Node", name],
});
/// A member of the pool: `agent/members`.
pub static MEMBER: Model = Model::new::<Member>("member", itself);

/// All models.
pub(super) static MODELS: [&Model; 7] = [
    &NODE,
    &NODE_SERVICE,
    &CHECK,
    &INSTANCE,
    &SERVICE_NODE,
    &NODE_INFO,
    &MEMBER,
];

fn itself(name: &'static str) -> Vec<&'static str> {
    vec![name]
}

/// Fields without a selector in Consul, and Consul Enterprise's fields.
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
    /// Rows with the fields of a type of the API.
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

    /// The field of an object of the model, if it can be selected.
    pub fn field(&self, object: &str, name: &str) -> Option<(&'static str, &Field)> {
        let mut fields = self.schema.fields(object).iter();
        let field = fields.find(|field| field.names.first() == Some(&name))?;
        let field_name = field
            .names
            .first()
            .filter(|field_name| !NOT_SELECTED.contains(field_name))?;
        Some((field_name, field))
    }
}
