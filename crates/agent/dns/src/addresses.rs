//! The addresses of nodes and instances, as records have them.

use std::net::IpAddr;

use tribune_state::catalog::{InstanceStatus, NodeRow};

use crate::wire::{Data, Name, TYPE_A, TYPE_AAAA, TYPE_ANY, TYPE_TXT};

/// A registered address: an IP address, or an alias for the name of a host.
pub(crate) fn address_data(address: &str) -> Option<Data> {
    match address.parse() {
        Ok(ip) => Some(Data::Ip(ip)),
        Err(_) if address.is_empty() => None,
        Err(_) => Name::parse(address).map(Data::Cname),
    }
}

/// The address of an instance, else that of its node.
pub(crate) fn address_of(instance: &InstanceStatus) -> &str {
    let InstanceStatus { node, service, .. } = instance;
    if service.address.is_empty() { &node.address } else { &service.address }
}

/// The same with the node, whose datacenter says what a name in the address means.
pub(crate) fn host_of(instance: &InstanceStatus) -> (&str, &NodeRow) {
    (address_of(instance), &instance.node)
}

/// Whether an address of this family answers a question of this type. Addresses answer questions
/// for text too: Source: transcript dns/service.
pub(crate) fn has_address(qtype: u16, ip: IpAddr) -> bool {
    match qtype {
        TYPE_A => ip.is_ipv4(),
        TYPE_AAAA => ip.is_ipv6(),
        TYPE_ANY | TYPE_TXT => true,
        _ => false,
    }
}
