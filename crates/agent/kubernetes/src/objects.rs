//! The objects of Kubernetes' API, with only the fields that Tribune reads.
//!
//! Port numbers are `i64`, so that one object with an invalid port cannot fail a whole list.
//! Source: Kubernetes 1.34 API reference, "ObjectMeta", "Pod", "Service", "EndpointSlice", "Node".

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tribune_ordering::CollectOrdered as _;

const ANNOTATION_PREFIX: &str = "consul.hashicorp.com/";

/// A kind of object that can be listed and watched.
pub trait Object: DeserializeOwned + Default + Send {
    const RESOURCE: Resource;

    fn metadata(&self) -> &Metadata;
}

/// Where the API serves the objects of one kind.
#[derive(Clone, Copy, Debug)]
pub struct Resource {
    /// The path of the API group and its version, such as `api/v1`.
    pub group: &'static str,
    pub name: &'static str,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub name: String,
    pub namespace: String,
    pub resource_version: String,
    pub labels: Labels,
    pub annotations: Annotations,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Labels {
    /// The service that an EndpointSlice belongs to.
    #[serde(rename = "kubernetes.io/service-name")]
    pub service_name: String,
}

/// An object's annotations that start with `consul.hashicorp.com/`, without that prefix. All other
/// annotations are dropped, because they can be larger than the rest of the object.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "BTreeMap<String, String>")]
pub struct Annotations(BTreeMap<String, String>);

impl Annotations {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter()
    }
}

impl From<BTreeMap<String, String>> for Annotations {
    fn from(annotations: BTreeMap<String, String>) -> Annotations {
        let recognized = annotations.into_iter().filter_map(|(key, value)| {
            let name = key.strip_prefix(ANNOTATION_PREFIX)?;
            Some((name.to_owned(), value))
        });
        Annotations(recognized.collect_map())
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Pod {
    pub metadata: Metadata,
    pub spec: PodSpec,
    pub status: PodStatus,
}

impl Object for Pod {
    const RESOURCE: Resource = Resource {
        group: "api/v1",
        name: "pods",
    };

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PodSpec {
    pub containers: Vec<Container>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Container {
    pub ports: Vec<ContainerPort>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContainerPort {
    pub name: Option<String>,
    pub container_port: i64,
    /// The port on the node that forwards to this port, or 0 if the node does not expose it.
    pub host_port: i64,
}

/// The status of a pod. Its IP addresses are empty until the pod has started.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PodStatus {
    pub phase: PodPhase,
    #[serde(rename = "podIP")]
    pub pod_ip: String,
    #[serde(rename = "hostIP")]
    pub host_ip: String,
}

// Kubernetes objects are parsed with `tribune_api::decode`, which does not support serde's usual
// way of reading an enum. `field_identifier` makes serde read the variant from a plain string
// instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(field_identifier)]
pub enum PodPhase {
    Running,
    #[default]
    #[serde(other)]
    NotRunning,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Service {
    pub metadata: Metadata,
    pub spec: ServiceSpec,
    pub status: ServiceStatus,
}

impl Object for Service {
    const RESOURCE: Resource = Resource {
        group: "api/v1",
        name: "services",
    };

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceSpec {
    #[serde(rename = "type")]
    pub kind: ServiceType,
    pub ports: Vec<Port>,
    #[serde(rename = "externalIPs")]
    pub external_ips: Vec<String>,
    /// The IP families of the service. The list is empty if the API server predates this field.
    #[serde(rename = "ipFamilies")]
    pub ip_families: Vec<IpFamily>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(field_identifier)]
pub(crate) enum IpFamily {
    #[serde(rename = "IPv6")]
    V6,
    #[serde(other)]
    V4,
}

impl IpFamily {
    fn of(address: &str) -> IpFamily {
        if address.contains(':') {
            IpFamily::V6
        } else {
            IpFamily::V4
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(field_identifier)]
pub(crate) enum ServiceType {
    NodePort,
    LoadBalancer,
    ExternalName,
    #[default]
    #[serde(other)]
    ClusterIp,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ServiceStatus {
    load_balancer: LoadBalancerStatus,
}

impl ServiceStatus {
    /// Returns each IP address of the service's load balancer, or the host name where there is no
    /// IP address. Some clouds give a load balancer only a host name.
    pub fn load_balancer_addresses(&self) -> impl Iterator<Item = &str> {
        self.load_balancer
            .ingress
            .iter()
            .map(|Ingress { ip, hostname }| {
                if ip.is_empty() {
                    hostname.as_str()
                } else {
                    ip.as_str()
                }
            })
            .filter(|address| !address.is_empty())
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LoadBalancerStatus {
    ingress: Vec<Ingress>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Ingress {
    ip: String,
    hostname: String,
}

/// A port of a service or of an EndpointSlice. A service's port and the pod port behind it have the
/// same name.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Port {
    /// The name of the port, which may be empty if the service has only one port.
    pub name: String,
    #[serde(rename = "port")]
    pub number: i64,
    /// The port under which the nodes expose this port, or 0 if they do not.
    #[serde(rename = "nodePort")]
    pub node_port: i64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct EndpointSlice {
    pub metadata: Metadata,
    pub ports: Vec<Port>,
    pub endpoints: Vec<Endpoint>,
}

impl Object for EndpointSlice {
    const RESOURCE: Resource = Resource {
        group: "apis/discovery.k8s.io/v1",
        name: "endpointslices",
    };

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Endpoint {
    addresses: Vec<String>,
    conditions: Conditions,
    pub target_ref: Reference,
    pub node_name: String,
    pub zone: String,
}

impl Endpoint {
    /// Returns the endpoint's address if the endpoint is ready. Kubernetes treats a missing `ready`
    /// condition as true, and gives a meaning only to the first address.
    pub fn ready_address(&self) -> Option<&str> {
        let is_ready = self.conditions.ready.unwrap_or(true);
        if !is_ready {
            return None;
        }
        self.addresses.first().map(String::as_str)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Conditions {
    ready: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Reference {
    pub name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Node {
    pub metadata: Metadata,
    pub status: NodeStatus,
}

impl Object for Node {
    const RESOURCE: Resource = Resource {
        group: "api/v1",
        name: "nodes",
    };

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeStatus {
    addresses: Vec<NodeAddress>,
}

impl NodeStatus {
    /// Returns the node's first address that has this type and belongs to one of `families`. An
    /// empty `families` accepts any family.
    pub fn address(&self, kind: NodeAddressType, families: &[IpFamily]) -> Option<&str> {
        let of_kind = self.addresses.iter().filter(|entry| entry.kind == kind);
        of_kind
            .map(|entry| entry.address.as_str())
            .find(|address| families.is_empty() || families.contains(&IpFamily::of(address)))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeAddress {
    #[serde(rename = "type")]
    kind: NodeAddressType,
    address: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(field_identifier)]
pub(crate) enum NodeAddressType {
    #[serde(rename = "ExternalIP")]
    ExternalIp,
    #[serde(rename = "InternalIP")]
    InternalIp,
    #[default]
    #[serde(other)]
    Name,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::decode;

    #[test]
    fn a_slice_of_a_service_without_ports_or_pods_has_null_lists() {
        let slice = br#"{"addressType": "IPv4", "endpoints": null, "ports": null,
            "metadata": {"name": "peers-x1", "creationTimestamp": null}}"#;
        let slice: EndpointSlice = decode(slice).unwrap();
        assert_eq!(slice.metadata.name, "peers-x1");
        assert!(slice.endpoints.is_empty() && slice.ports.is_empty());
    }

    #[test]
    fn an_endpoint_is_ready_unless_its_condition_is_false() {
        for (endpoint, expected) in [
            (
                r#"{"addresses": ["a", "b"], "conditions": {"ready": true}}"#,
                Some("a"),
            ),
            (
                r#"{"addresses": ["a"], "conditions": {"ready": null}}"#,
                Some("a"),
            ),
            (
                r#"{"addresses": ["a"], "targetRef": null, "zone": null}"#,
                Some("a"),
            ),
            (
                r#"{"addresses": ["a"], "conditions": {"ready": false, "serving": true}}"#,
                None,
            ),
            (r#"{"addresses": []}"#, None),
        ] {
            let decoded: Endpoint = decode(endpoint.as_bytes()).unwrap();
            assert_eq!(decoded.ready_address(), expected, "{endpoint}");
        }
    }

    #[test]
    fn only_our_annotations_are_kept() {
        let service = br#"{"metadata": {"annotations": {
            "kubectl.kubernetes.io/last-applied-configuration": "{}",
            "consul.hashicorp.com/service-sync": "true"}},
            "spec": {"ports": [{"port": 80, "targetPort": "http"}]}}"#;
        let service: Service = decode(service).unwrap();
        assert_eq!(service.metadata.annotations.iter().count(), 1);
        assert_eq!(
            service.metadata.annotations.get("service-sync"),
            Some("true")
        );
        assert_eq!(service.spec.ports[0].number, 80);
    }

    #[test]
    fn an_unknown_phase_is_not_running() {
        for (status, expected) in [
            (
                r#"{"phase": "Running", "podIPs": [{"ip": "a"}]}"#,
                PodPhase::Running,
            ),
            (r#"{"phase": "Hibernating"}"#, PodPhase::NotRunning),
            ("{}", PodPhase::NotRunning),
        ] {
            assert_eq!(
                decode::<PodStatus>(status.as_bytes()).unwrap().phase,
                expected
            );
        }
    }

    #[test]
    fn a_field_of_the_wrong_type_is_named() {
        let error = decode::<EndpointSlice>(br#"{"endpoints": [{"addresses": "a"}]}"#).unwrap_err();
        assert!(error.to_string().contains("addresses"), "{error}");
    }
}
