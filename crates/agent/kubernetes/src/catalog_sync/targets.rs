//! Computes the *targets* of a Kubernetes service: the addresses and ports under which its
//! instances are registered in the catalog. Depending on the settings and the type of the service,
//! they are those of its pods, its external IPs, its load balancer, or the nodes that run its pods.
//!
//! Source: Kubernetes 1.34 documentation, "Service" and "EndpointSlices"; Consul 1.8 documentation,
//! "Syncing Kubernetes and Consul Services", on service types and ports.

use super::mirror::{ObjectName, Objects};
use super::problem::Remark;
use super::{Addresses, NodeAddressChoice};
use crate::objects::{
    Endpoint, EndpointSlice, IpFamily, Node, NodeAddressType, Port, Service, ServiceType,
};

/// The port that is registered for a Kubernetes service without ports.
const NO_PORT: i64 = 0;
const ZONE_KEY: &str = "external-k8s-topology-zone";

/// A target: the address and the ports at which one service instance is reached.
pub(super) struct InstanceAddress<'a> {
    pub address: &'a str,
    /// The port to register, or `None` if the service's chosen port does not exist at this address.
    pub port: Option<i64>,
    /// The name and the number of each port at this address.
    pub ports: Vec<(&'a str, i64)>,
    /// Metadata about the pod or the Kubernetes node behind this address.
    pub origin: Vec<(&'static str, &'a str)>,
}

/// A Kubernetes service, together with the other inputs that determine its instances' addresses.
pub(super) struct TargetSource<'a> {
    pub service: &'a Service,
    pub slices: &'a [&'a EndpointSlice],
    /// The value of the service's annotation `service-port`.
    pub chosen_port: Option<&'a str>,
    /// Whether to register the addresses of the service's pods, or to prefer its external IPs, load
    /// balancer or node ports, as Consul's Kubernetes sync does.
    pub addresses: Addresses,
}

impl<'a> TargetSource<'a> {
    /// Returns the addresses at which the service is registered. Returns `None` if they depend on
    /// the Kubernetes nodes, and those have not been read.
    pub fn targets(
        &self,
        nodes: Option<&'a Objects<Node>>,
        remarks: &mut Vec<Remark>,
    ) -> Option<Vec<InstanceAddress<'a>>> {
        let Service { spec, status, .. } = self.service;
        let Addresses::Consul(choice) = self.addresses else {
            return Some(self.pod_targets(remarks));
        };
        if !spec.external_ips.is_empty() {
            return Some(self.at_service_ports(spec.external_ips.iter().map(String::as_str)));
        }
        match spec.kind {
            ServiceType::LoadBalancer => {
                let targets = self.at_service_ports(status.load_balancer_addresses());
                if targets.is_empty() {
                    remarks.push(Remark::NoLoadBalancer);
                }
                Some(targets)
            }
            ServiceType::NodePort => Some(self.node_targets(nodes?, choice, remarks)),
            ServiceType::ExternalName | ServiceType::ClusterIp => Some(self.pod_targets(remarks)),
        }
    }

    /// Returns one target for each ready pod of the service.
    fn pod_targets(&self, remarks: &mut Vec<Remark>) -> Vec<InstanceAddress<'a>> {
        let mut targets = Vec::new();
        for (slice, endpoint, address) in self.ready_endpoints() {
            let port = self.port_to_register(|service_port| {
                let pod_port = slice
                    .ports
                    .iter()
                    .find(|port| port.name == service_port.name);
                pod_port.map(|port| port.number)
            });
            let ports = slice.ports.iter().map(|port| (&*port.name, port.number));
            targets.push(InstanceAddress {
                address,
                port,
                ports: ports.collect(),
                origin: vec![
                    ("external-k8s-ref-name", &endpoint.target_ref.name),
                    (ZONE_KEY, &endpoint.zone),
                ],
            });
        }

        if self.service.spec.kind == ServiceType::ExternalName && targets.is_empty() {
            remarks.push(Remark::ExternalName);
        } else if self.addresses == Addresses::Unset && self.differs_from_consul(&targets) {
            // The user has not chosen which addresses to register, so we register the pods'
            // addresses. Warn that Consul's sync tool would register other addresses or ports.
            remarks.push(Remark::DiffersFromConsul);
        }
        targets
    }

    /// Returns true if Consul's tool for syncing Kubernetes services would register this service
    /// under other addresses or ports than those in `pods`. Users who switch from that tool then
    /// get a warning.
    fn differs_from_consul(&self, pods: &[InstanceAddress<'_>]) -> bool {
        let spec = &self.service.spec;
        let is_exposed = matches!(spec.kind, ServiceType::NodePort | ServiceType::LoadBalancer);
        if is_exposed || !spec.external_ips.is_empty() {
            return true;
        }
        let Some(chosen) = self.chosen_number() else {
            return false;
        };
        pods.iter()
            .any(|pod| pod.port.is_some_and(|port| port != chosen))
    }

    /// Combines each of `addresses` with the port numbers of the Kubernetes service itself, as
    /// opposed to the ports of its pods or nodes.
    fn at_service_ports(
        &self,
        addresses: impl Iterator<Item = &'a str>,
    ) -> Vec<InstanceAddress<'a>> {
        addresses
            .map(|address| self.target(address, |port| port.number))
            .collect()
    }

    /// Returns the addresses of the Kubernetes nodes that run the service's ready pods. A node with
    /// several such pods appears once for each pod.
    fn node_targets(
        &self,
        nodes: &'a Objects<Node>,
        choice: NodeAddressChoice,
        remarks: &mut Vec<Remark>,
    ) -> Vec<InstanceAddress<'a>> {
        let families = &self.service.spec.ip_families;
        let mut targets = Vec::new();
        for (_, endpoint, _) in self.ready_endpoints() {
            let name = ObjectName {
                namespace: String::new(),
                name: endpoint.node_name.clone(),
            };
            let address = nodes
                .get(&name)
                .and_then(|node| node_address(node, choice, families));
            let Some(address) = address else {
                remarks.push(Remark::NoNodeAddress { node: name.name });
                continue;
            };
            let origin = vec![
                ("external-k8s-node-name", &*endpoint.node_name),
                (ZONE_KEY, &endpoint.zone),
            ];
            targets.push(InstanceAddress {
                origin,
                ..self.target(address, |port| port.node_port)
            });
        }
        targets
    }

    /// Combines `address` with the ports under which the Kubernetes service is reachable at that
    /// address. For each port of the service, `port_number` picks the number to use, such as its
    /// node port.
    fn target(&self, address: &'a str, port_number: fn(&Port) -> i64) -> InstanceAddress<'a> {
        let ports = self
            .service
            .spec
            .ports
            .iter()
            .map(|port| (&*port.name, port_number(port)));
        let port = self.port_to_register(|service_port| Some(port_number(service_port)));
        InstanceAddress {
            address,
            port,
            ports: ports.collect(),
            origin: Vec::new(),
        }
    }

    /// Returns the port number to register in the catalog. The annotation `service-port` selects
    /// one of the Kubernetes service's ports, and the default is the first. `translate` maps that
    /// port to the number to register, such as its node port.
    fn port_to_register(&self, translate: impl Fn(&Port) -> Option<i64>) -> Option<i64> {
        let service_port = self
            .service
            .spec
            .ports
            .iter()
            .find(|port| self.is_chosen(port));
        match (service_port, self.chosen_port) {
            (Some(service_port), _) => translate(service_port),
            // The annotation `service-port` matches none of the service's ports. If it holds a
            // number, register that number as the port. If it holds a name, return `None`.
            (None, Some(_)) => self.chosen_number(),
            // The annotation `service-port` is not set, so the search above would have taken the
            // first port. It found none, so the service has no ports.
            (None, None) => Some(NO_PORT),
        }
    }

    /// Returns true if the annotation `service-port` selects this port. Without the annotation, any
    /// port matches.
    fn is_chosen(&self, port: &Port) -> bool {
        let Some(chosen) = self.chosen_port else {
            return true;
        };
        if chosen == port.name {
            return true;
        }
        // `Addresses::Consul` imitates Consul's sync, which registers a number in `service-port`
        // unchanged, even if it matches one of the service's ports. With that setting, a number
        // therefore matches no port here, and `port_to_register` falls back to the number itself.
        let translates_numbers = !matches!(self.addresses, Addresses::Consul(_));
        translates_numbers && chosen == port.number.to_string()
    }

    /// Returns the annotation `service-port`, if it is a port number rather than a name.
    fn chosen_number(&self) -> Option<i64> {
        self.chosen_port?.parse::<u16>().ok().map(i64::from)
    }

    /// Returns each ready endpoint (usually a pod), with the slice that lists it and its address.
    fn ready_endpoints(&self) -> impl Iterator<Item = (&'a EndpointSlice, &'a Endpoint, &'a str)> {
        self.slices.iter().flat_map(|&slice| {
            let ready =
                move |endpoint: &'a Endpoint| Some((slice, endpoint, endpoint.ready_address()?));
            slice.endpoints.iter().filter_map(ready)
        })
    }
}

/// Chooses the address of a Kubernetes node. Only addresses in `families` qualify, because a node
/// port is open only in the IP families of its service.
fn node_address<'a>(
    node: &'a Node,
    choice: NodeAddressChoice,
    families: &[IpFamily],
) -> Option<&'a str> {
    let external = node.status.address(NodeAddressType::ExternalIp, families);
    let internal = node.status.address(NodeAddressType::InternalIp, families);
    match choice {
        NodeAddressChoice::ExternalFirst => external.or(internal),
        NodeAddressChoice::ExternalOnly => external,
        NodeAddressChoice::InternalOnly => internal,
    }
}
