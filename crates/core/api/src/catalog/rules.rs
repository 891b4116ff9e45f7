//! The rules that every service must follow, registered by an agent, in a file, in the catalog or
//! in a transaction. The callers choose the order and the texts around the mistakes.
//! Invariant: the rules use only the service itself, never other registrations.
//! Source: recordings agent/registration, random/agent*, random/catalog*.

use std::collections::BTreeSet;

use super::{NodeService, ServicePort, Weights};
use crate::messages;
use crate::proxy::ConnectProxy;

/// The kind of a sidecar proxy.
pub const KIND_CONNECT_PROXY: &str = "connect-proxy";
/// By default, a sidecar has its instance's id and name with this suffix.
pub const SIDECAR_SUFFIX: &str = "-sidecar-proxy";
const GATEWAYS_WITH_PORT: [&str; 2] = ["mesh-gateway", "terminating-gateway"];
const GATEWAYS_WITHOUT_PORT: [&str; 3] = ["ingress-gateway", "api-gateway", "inference-gateway"];

/// The largest weight that an SRV record can carry.
const WEIGHT_MAX: i64 = 65_535;

/// True if services of this kind have proxy settings.
pub fn has_proxy(kind: &str) -> bool {
    kind == KIND_CONNECT_PROXY
        || GATEWAYS_WITH_PORT.contains(&kind)
        || GATEWAYS_WITHOUT_PORT.contains(&kind)
}

/// True for a listen address to which no client can connect.
pub fn is_unspecified(address: &str) -> bool {
    matches!(address, "0.0.0.0" | "::" | "[::]")
}

/// The mistake in the weights, if any.
pub fn weights_complaint(weights: Weights) -> Option<&'static str> {
    if weights.passing < 1 {
        Some(messages::WEIGHTS_PASSING)
    } else if weights.warning < 0 {
        Some(messages::WEIGHTS_WARNING)
    } else if weights.passing > WEIGHT_MAX || weights.warning > WEIGHT_MAX {
        Some(messages::WEIGHTS_RANGE)
    } else {
        None
    }
}

/// The mistakes in the fields that depend on each other, in the order in which Consul lists them.
pub fn mistakes(service: &NodeService) -> Vec<String> {
    let mut mistakes = Vec::new();
    let ports = service.ports.as_deref().unwrap_or_default();
    if !ports.is_empty() {
        wrong_ports(service.port, ports, &mut mistakes);
    }
    let has_port = service.port != 0 || !ports.is_empty();
    let is_reachable = has_port || !service.socket_path.is_empty();
    if service.connect.native && !is_reachable {
        mistakes.push(messages::NATIVE_NEEDS_PORT.to_owned());
    }
    if GATEWAYS_WITH_PORT.contains(&service.kind.as_str()) && !has_port {
        mistakes.push(messages::gateway_needs_port(&service.kind));
    }
    if service.kind == KIND_CONNECT_PROXY {
        if !is_reachable {
            mistakes.push(messages::PROXY_NEEDS_PORT.to_owned());
        }
        wrong_proxy(&service.proxy, &mut mistakes);
    }
    mistakes
}

fn wrong_ports(port: i64, ports: &[ServicePort], mistakes: &mut Vec<String>) {
    if port != 0 {
        mistakes.push(messages::PORT_AND_PORTS.to_owned());
    }
    if let Some(mistake) = wrong_port(ports) {
        mistakes.push(mistake);
        return;
    }
    match ports.iter().filter(|port| port.default).count() {
        0 => mistakes.push(messages::PORTS_NEED_DEFAULT.to_owned()),
        1 => {}
        _ => mistakes.push(messages::PORTS_ONE_DEFAULT.to_owned()),
    }
}

fn wrong_port(ports: &[ServicePort]) -> Option<String> {
    let mut names = BTreeSet::new();
    ports.iter().find_map(|port| {
        if port.name.is_empty() {
            Some(messages::PORTS_NEED_NAME.to_owned())
        } else if port.port <= 0 {
            Some(messages::PORTS_NEED_PORT.to_owned())
        } else if !names.insert(port.name.as_str()) {
            Some(messages::port_name_not_unique(&port.name))
        } else {
            None
        }
    })
}

fn wrong_proxy(proxy: &ConnectProxy, mistakes: &mut Vec<String>) {
    match proxy.destination_service_name.as_str() {
        "" => mistakes.push(messages::PROXY_NEEDS_DESTINATION.to_owned()),
        "*" => mistakes.push(messages::PROXY_WILDCARD.to_owned()),
        _ => {}
    }
    let mut names = BTreeSet::new();
    let mut places = BTreeSet::new();
    for upstream in proxy.upstreams.iter().flatten() {
        if upstream.destination_name.is_empty() {
            mistakes.push(messages::UPSTREAM_NEEDS_NAME.to_owned());
            continue;
        }
        let kind = match upstream.destination_type.as_str() {
            "" => "service",
            given => given,
        };
        let peer = &upstream.destination_peer;
        let datacenter = &upstream.datacenter;
        let name = &upstream.destination_name;
        if !names.insert((kind, name, peer, datacenter)) {
            mistakes.push(messages::upstream_twice(kind, name, peer, datacenter));
        }
        let place = if !upstream.local_bind_socket_path.is_empty() {
            upstream.local_bind_socket_path.clone()
        } else if upstream.local_bind_port == 0 {
            mistakes.push(messages::UPSTREAM_NEEDS_PORT.to_owned());
            continue;
        } else if upstream.local_bind_address.is_empty() {
            format!("127.0.0.1:{}", upstream.local_bind_port)
        } else {
            format!(
                "{}:{}",
                upstream.local_bind_address, upstream.local_bind_port
            )
        };
        if !places.insert(place.clone()) {
            mistakes.push(messages::upstream_bind_twice(&place));
        }
    }
}
