//! The addresses and ports under which one service is registered.
//!
//! Source: Kubernetes 1.34 documentation, "Service" and "EndpointSlices"; Consul 1.8 documentation,
//! "Syncing Kubernetes and Consul Services", on service types and ports.

use super::mirror::{ObjectName, Objects};
use super::problem::Remark;
use super::{Addresses, NodeAddressChoice};
use crate::objects::{
    Endpoint, EndpointSlice, IpFamily, Node, NodeAddressType, Port, Service, ServiceType,
};

const ZONE_KEY: &str = "external-k8s-topology-zone";

/// Where one instance is reached.
pub(super) struct InstanceAddress<'a> {
    pub address: &'a str,
    /// None if the chosen port does not exist there.
    pub port: Option<i64>,
    /// The name and the number of each port at that address.
    pub ports: Vec<(&'a str, i64)>,
    /// Metadata about the pod or the node.
    pub origin: Vec<(&'static str, &'a str)>,
}

/// A service with what else decides its targets.
pub(super) struct TargetSource<'a> {
    pub service: &'a Service,
    pub slices: &'a [&'a EndpointSlice],
    /// The value of its annotation `service-port`.
    pub chosen_port: Option<&'a str>,
    pub addresses: Addresses,
}

impl<'a> TargetSource<'a> {
    /// None if that depends on the nodes, and they are not known.
    pub fn targets(
        &self,
        nodes: Option<&'a Objects<Node>>,
        remarks: &mut Vec<Remark>,
    ) -> Option<Vec<InstanceAddress<'a>>> {
        let Service { spec, status, .. } = self.service;
        let Addresses::Consul(choice) = self.addresses else {
            return Some(self.pods(remarks));
        };
        if !spec.external_ips.is_empty() {
            return Some(self.at_service_ports(spec.external_ips.iter().map(String::as_str)));
        }
        match spec.kind {
            ServiceType::LoadBalancer => {
                let targets = self.at_service_ports(status.load_balancer_addresses());
                remarks.extend(targets.is_empty().then_some(Remark::NoLoadBalancer));
                Some(targets)
            }
            ServiceType::NodePort => Some(self.nodes(nodes?, choice, remarks)),
            ServiceType::ExternalName | ServiceType::ClusterIp => Some(self.pods(remarks)),
        }
    }

    fn pods(&self, remarks: &mut Vec<Remark>) -> Vec<InstanceAddress<'a>> {
        let targets = self
            .ready_endpoints()
            .map(|(slice, endpoint, address)| InstanceAddress {
                address,
                port: self.port(|exposed| {
                    let of_pods = slice.ports.iter().find(|port| port.name == exposed.name);
                    of_pods.map(|port| port.number)
                }),
                ports: slice
                    .ports
                    .iter()
                    .map(|port| (&*port.name, port.number))
                    .collect::<Vec<_>>(),
                origin: vec![
                    ("external-k8s-ref-name", &endpoint.target_ref.name),
                    (ZONE_KEY, &endpoint.zone),
                ],
            });
        let targets = Vec::from_iter(targets);
        if self.service.spec.kind == ServiceType::ExternalName && targets.is_empty() {
            remarks.push(Remark::ExternalName);
        } else if self.addresses == Addresses::Unset && self.differs_from_consul(&targets) {
            remarks.push(Remark::DiffersFromConsul);
        }
        targets
    }

    fn differs_from_consul(&self, pods: &[InstanceAddress<'_>]) -> bool {
        let spec = &self.service.spec;
        let is_translated = |number| {
            pods.iter()
                .any(|pod| pod.port.is_some_and(|port| port != number))
        };
        matches!(spec.kind, ServiceType::NodePort | ServiceType::LoadBalancer)
            || !spec.external_ips.is_empty()
            || self.chosen_number().is_some_and(is_translated)
    }

    fn at_service_ports(
        &self,
        addresses: impl Iterator<Item = &'a str>,
    ) -> Vec<InstanceAddress<'a>> {
        addresses
            .map(|address| self.target(address, |port| port.number))
            .collect()
    }

    /// A node with several of the service's pods appears once for each.
    fn nodes(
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

    /// `number` says where a port of the service is at that address.
    fn target(&self, address: &'a str, number: fn(&Port) -> i64) -> InstanceAddress<'a> {
        let ports = self
            .service
            .spec
            .ports
            .iter()
            .map(|port| (&*port.name, number(port)));
        let port = self.port(|exposed| Some(number(exposed)));
        InstanceAddress {
            address,
            port,
            ports: ports.collect(),
            origin: Vec::new(),
        }
    }

    /// Translates the chosen port of the service, or else its first. A service without ports gets
    /// 0. A number is used as it is if the service does not list it, and always in Consul's way.
    fn port(&self, translate: impl Fn(&Port) -> Option<i64>) -> Option<i64> {
        let translates_numbers = !matches!(self.addresses, Addresses::Consul(_));
        let exposed = self.service.spec.ports.iter().find(|port| {
            self.chosen_port.is_none_or(|chosen| {
                chosen == port.name || translates_numbers && chosen == port.number.to_string()
            })
        });
        match (exposed, self.chosen_port) {
            (Some(exposed), _) => translate(exposed),
            (None, Some(_)) => self.chosen_number(),
            (None, None) => Some(0),
        }
    }

    fn chosen_number(&self) -> Option<i64> {
        self.chosen_port?.parse::<u16>().ok().map(i64::from)
    }

    fn ready_endpoints(&self) -> impl Iterator<Item = (&'a EndpointSlice, &'a Endpoint, &'a str)> {
        self.slices.iter().flat_map(|&slice| {
            let ready =
                move |endpoint: &'a Endpoint| Some((slice, endpoint, endpoint.ready_address()?));
            slice.endpoints.iter().filter_map(ready)
        })
    }
}

/// A node port is open only in the IP families of its service.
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
