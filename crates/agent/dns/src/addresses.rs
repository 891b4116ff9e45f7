//! The addresses of nodes and instances, as records have them.

use std::net::IpAddr;

use tribune_state::catalog::{InstanceStatus, NodeRow, ServiceRow};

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
    if service.address.is_empty() {
        &node.address
    } else {
        &service.address
    }
}

/// A node, or an instance on it.
#[derive(Clone, Copy)]
pub(crate) struct Host<'a> {
    /// Its datacenter says what a name in the address means.
    pub node: &'a NodeRow,
    service: Option<&'a ServiceRow>,
}

impl<'a> Host<'a> {
    pub fn of_node(node: &'a NodeRow) -> Host<'a> {
        Host {
            node,
            service: None,
        }
    }

    pub fn of_instance(instance: &'a InstanceStatus) -> Host<'a> {
        Host {
            node: &instance.node,
            service: Some(&instance.service),
        }
    }

    /// Its address, or its tagged one for the family of the question. `is_wan` prefers the tags for
    /// other datacenters.
    pub fn data(self, qtype: u16, is_wan: impl FnOnce() -> bool) -> Option<Data> {
        let own = self
            .service
            .map(|service| &*service.address)
            .filter(|own| !own.is_empty());
        let data = address_data(own.unwrap_or(&self.node.address))?;
        let of_service = self
            .service
            .and_then(|service| service.tagged_addresses.as_ref());
        let (ip, tags) = match (&data, qtype) {
            (Data::Ip(ip), TYPE_A) => (*ip, ["wan_ipv4", "lan_ipv4"]),
            (Data::Ip(ip), TYPE_AAAA) => (*ip, ["wan_ipv6", "lan_ipv6"]),
            _ => return Some(data),
        };
        let fits = has_address(qtype, ip);
        if fits && (own.is_some() || of_service.is_none()) {
            return Some(data);
        }
        let tags: &[&str] = match (is_wan(), &tags) {
            // A translated address is better than a local one.
            (true, [wan, _]) if fits => std::slice::from_ref(wan),
            (true, both) => both,
            (false, [_, lan]) => std::slice::from_ref(lan),
        };
        let parsed = |address: &str| address.parse().ok().filter(|ip| has_address(qtype, *ip));
        let tagged = tags
            .iter()
            .find_map(|tag| parsed(&of_service?.get(tag)?.address));
        // The addresses of a node need not lead to an instance that has its own.
        let of_node = self
            .node
            .tagged_addresses
            .as_ref()
            .filter(|_| own.is_none());
        let of_node = || tags.iter().find_map(|tag| parsed(of_node?.get(tag)?));
        tagged.or(fits.then_some(ip)).or_else(of_node).map(Data::Ip)
    }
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tribune_state::catalog::Address;

    use super::*;

    #[test]
    fn the_other_family_comes_from_tagged_addresses() {
        let tags = [("lan_ipv6", "fd00::1"), ("wan_ipv6", "2001:db8::1")];
        let tags = BTreeMap::from(tags.map(|(tag, address)| (tag.to_owned(), address.to_owned())));
        let address = "10.0.0.1".to_owned();
        let tagged_addresses = Some(tags.into());
        let node = NodeRow {
            address,
            tagged_addresses,
            ..NodeRow::default()
        };
        let plain = ServiceRow::default();
        let ipv4 = ServiceRow {
            address: "10.0.0.2".into(),
            ..ServiceRow::default()
        };
        let tagged = BTreeMap::from([(
            "lan_ipv6".to_owned(),
            Address {
                address: "fd00::2".into(),
                port: 0,
            },
        )]);
        let both = ServiceRow {
            tagged_addresses: Some(tagged.into()),
            ..ipv4.clone()
        };
        let tagged = BTreeMap::from([(
            "lan_ipv4".to_owned(),
            Address {
                address: "10.0.0.3".into(),
                port: 0,
            },
        )]);
        let only_tags = ServiceRow {
            tagged_addresses: Some(tagged.into()),
            ..plain.clone()
        };
        for (service, qtype, is_wan, expected) in [
            (None, TYPE_A, false, "10.0.0.1"),
            (None, TYPE_AAAA, false, "fd00::1"),
            (None, TYPE_AAAA, true, "2001:db8::1"),
            (Some(&plain), TYPE_AAAA, false, "fd00::1"),
            (Some(&ipv4), TYPE_AAAA, false, ""),
            (Some(&both), TYPE_A, false, "10.0.0.2"),
            (Some(&both), TYPE_AAAA, false, "fd00::2"),
            (Some(&both), TYPE_AAAA, true, "fd00::2"),
            (Some(&only_tags), TYPE_A, false, "10.0.0.3"),
            (Some(&only_tags), TYPE_A, true, "10.0.0.1"),
        ] {
            let found = Host {
                node: &node,
                service,
            }
            .data(qtype, || is_wan);
            assert!(found == address_data(expected), "{qtype} {expected}");
        }
    }
}
