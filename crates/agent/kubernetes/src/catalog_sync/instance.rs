//! An instance in the catalog, with only the fields that the sync sets and compares.

use tribune_api::catalog::{NodeService, TextMap, Weights};

use super::mirror::ObjectName;

/// The keys in an instance's metadata that say which cluster and namespace it is from.
pub(super) const CLUSTER_KEY: &str = "tribune-k8s-cluster";
pub(super) const NAMESPACE_KEY: &str = "external-k8s-ns";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Instance {
    /// The instance id, in the form `service.namespace.address-port`.
    pub id: String,
    pub service: String,
    pub address: String,
    pub port: i64,
    pub tags: Vec<String>,
    pub weights: Weights,
    pub meta: TextMap,
}

impl Instance {
    /// Returns the name of the Kubernetes cluster that the instance comes from, according to its
    /// metadata. Returns `None` if the instance was not registered by Tribune's Kubernetes catalog
    /// sync.
    pub fn cluster(&self) -> Option<&str> {
        self.meta
            .get(CLUSTER_KEY)
            .map(String::as_str)
            .filter(|cluster| !cluster.is_empty())
    }

    pub fn namespace(&self) -> &str {
        self.meta.get(NAMESPACE_KEY).map_or("", String::as_str)
    }

    /// Returns the Kubernetes service that the instance comes from, by parsing the instance's id.
    /// The id has the form `service.namespace.address-port`, and Kubernetes allows no dots in the
    /// first two parts.
    pub fn source(&self) -> Option<ObjectName> {
        let mut parts = self.id.split('.').map(str::to_owned);
        Some(ObjectName {
            name: parts.next()?,
            namespace: parts.next()?,
        })
    }

    /// Returns the `service.namespace.address` part of the instance's id, without the final
    /// `-port`. This part identifies the Kubernetes endpoint.
    pub fn endpoint_id(&self) -> Option<&str> {
        self.id.rsplit_once('-').map(|(endpoint, _port)| endpoint)
    }
}

impl From<NodeService> for Instance {
    fn from(row: NodeService) -> Instance {
        Instance {
            id: row.id,
            service: row.service,
            address: row.address,
            port: row.port,
            tags: row.tags.unwrap_or_default(),
            weights: row.weights.unwrap_or_default(),
            meta: row.meta.unwrap_or_default(),
        }
    }
}

impl From<Instance> for NodeService {
    fn from(instance: Instance) -> NodeService {
        NodeService {
            id: instance.id,
            service: instance.service,
            address: instance.address,
            port: instance.port,
            tags: Some(instance.tags),
            weights: Some(instance.weights),
            meta: Some(instance.meta),
            ..NodeService::default()
        }
    }
}
