//! The validation rules for a service, whether it is registered through an agent, a file, the
//! catalog or a transaction. Callers choose the order of the rules, and wrap the error messages.
//! Invariant: the rules use only the service itself, never other registrations.
//! Source: recordings agent/registration, random/agent*, random/catalog*.

use std::collections::BTreeSet;

use super::{NodeService, ServicePort, Weights};
use crate::messages;
use crate::proxy::{ConnectProxy, Upstream};

/// The kind of a sidecar proxy.
pub const KIND_CONNECT_PROXY: &str = "connect-proxy";
/// By default, the id and name of a sidecar are those of its service, followed by this suffix.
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

/// Returns true for a wildcard address. A server can listen on it, but clients cannot dial it.
pub fn is_unspecified(address: &str) -> bool {
    matches!(address, "0.0.0.0" | "::" | "[::]")
}

/// Returns an error message if the weights are out of range.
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

/// Validates the fields of a service that depend on each other. Returns the error messages in the
/// order in which Consul lists them.
pub fn mistakes(service: &NodeService) -> Vec<String> {
    let mut mistakes = Vec::new();
    let ports = service.ports.as_deref().unwrap_or_default();
    if !ports.is_empty() {
        validate_ports(service.port, ports, &mut mistakes);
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
        validate_proxy(&service.proxy, &mut mistakes);
    }
    mistakes
}

/// Validates the named ports of a service. `port` is its single port, which must then be unset.
fn validate_ports(port: i64, ports: &[ServicePort], mistakes: &mut Vec<String>) {
    if port != 0 {
        mistakes.push(messages::PORT_AND_PORTS.to_owned());
    }
    if let Some(mistake) = first_port_error(ports) {
        mistakes.push(mistake);
        return;
    }
    match ports.iter().filter(|port| port.default).count() {
        0 => mistakes.push(messages::PORTS_NEED_DEFAULT.to_owned()),
        1 => {}
        _ => mistakes.push(messages::PORTS_ONE_DEFAULT.to_owned()),
    }
}

fn first_port_error(ports: &[ServicePort]) -> Option<String> {
    let mut names = BTreeSet::new();
    for port in ports {
        if port.name.is_empty() {
            return Some(messages::PORTS_NEED_NAME.to_owned());
        }
        if port.port <= 0 {
            return Some(messages::PORTS_NEED_PORT.to_owned());
        }
        let is_new_name = names.insert(port.name.as_str());
        if !is_new_name {
            return Some(messages::port_name_not_unique(&port.name));
        }
    }
    None
}

fn validate_proxy(proxy: &ConnectProxy, mistakes: &mut Vec<String>) {
    match proxy.destination_service_name.as_str() {
        "" => mistakes.push(messages::PROXY_NEEDS_DESTINATION.to_owned()),
        "*" => mistakes.push(messages::PROXY_WILDCARD.to_owned()),
        _ => {}
    }

    let mut destinations = BTreeSet::new();
    let mut bind_addresses = BTreeSet::new();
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
        let is_new_destination = destinations.insert((kind, name, peer, datacenter));
        if !is_new_destination {
            mistakes.push(messages::upstream_twice(kind, name, peer, datacenter));
        }

        let Some(bind_address) = bind_address(upstream) else {
            mistakes.push(messages::UPSTREAM_NEEDS_PORT.to_owned());
            continue;
        };
        let is_new_address = bind_addresses.insert(bind_address.clone());
        if !is_new_address {
            mistakes.push(messages::upstream_bind_twice(&bind_address));
        }
    }
}

/// Returns the socket path or the address at which a proxy listens for an upstream. Returns `None`
/// if the upstream has neither a socket path nor a port.
fn bind_address(upstream: &Upstream) -> Option<String> {
    if !upstream.local_bind_socket_path.is_empty() {
        return Some(upstream.local_bind_socket_path.clone());
    }
    if upstream.local_bind_port == 0 {
        return None;
    }
    let host = match upstream.local_bind_address.as_str() {
        "" => "127.0.0.1",
        given => given,
    };
    Some(format!("{host}:{}", upstream.local_bind_port))
}
