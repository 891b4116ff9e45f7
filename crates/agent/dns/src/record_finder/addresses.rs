//! Converts the addresses of nodes and service instances to the data of DNS records.
//!
//! Besides its main address, a node or an instance can have *tagged addresses*, such as `lan_ipv6`
//! or `wan_ipv4`; a *tag* here is such a key. They answer questions for the address family that the
//! main address lacks. Those of an instance also override an address inherited from its node.

use std::net::IpAddr;

use tribune_state::catalog::{InstanceStatus, NodeRow, ServiceRow};

use crate::wire::{Data, Name, TYPE_A, TYPE_AAAA, TYPE_ANY, TYPE_TXT};

/// Converts a registered address to record data: an IP address, or a CNAME for a host name.
pub(crate) fn address_data(address: &str) -> Option<Data> {
    match address.parse() {
        Ok(ip) => Some(Data::Ip(ip)),
        Err(_) if address.is_empty() => None,
        Err(_) => Name::parse(address).map(Data::Cname),
    }
}

/// Returns the address of an instance, or the address of its node if the instance has none.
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
    /// The catalog node that this `Host` stands for, or on which its service instance runs. A node
    /// or instance may be registered with a host name instead of an IP address. That host name is
    /// resolved in this node's datacenter.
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

    /// Returns `None` for a node, and for an instance that inherits the address of its node.
    fn instance_address(self) -> Option<&'a str> {
        self.service
            .map(|service| &*service.address)
            .filter(|address| !address.is_empty())
    }

    /// Returns the address with which to answer a question of type `qtype`.
    ///
    /// An A question needs an IPv4 address, and an AAAA question an IPv6 address. The first
    /// suitable one of these is returned:
    /// 1. the instance's own address,
    /// 2. a tagged address of the instance,
    /// 3. if the instance has no address, the node's address, and then its tagged addresses.
    ///
    /// If `is_wan` returns true, the tags `wan_*`, which are for other datacenters, come before the
    /// tags `lan_*`. That affects only the choice among tagged addresses, not the order above.
    ///
    /// For any other `qtype`, or if the registered address is a host name, the registered address
    /// is returned unchanged.
    pub fn data(self, qtype: u16, is_wan: impl FnOnce() -> bool) -> Option<Data> {
        let instance_address = self.instance_address();
        let data = address_data(instance_address.unwrap_or(&self.node.address))?;
        let service_tagged_addresses = self
            .service
            .and_then(|service| service.tagged_addresses.as_ref());
        let (main_ip, [wan_tag, lan_tag]) = match (&data, qtype) {
            (Data::Ip(ip), TYPE_A) => (*ip, ["wan_ipv4", "lan_ipv4"]),
            (Data::Ip(ip), TYPE_AAAA) => (*ip, ["wan_ipv6", "lan_ipv6"]),
            _ => return Some(data),
        };
        let has_right_family = has_address(qtype, main_ip);
        // A tagged address of the instance overrides an address inherited from its node.
        let tag_may_override = instance_address.is_none() && service_tagged_addresses.is_some();
        if has_right_family && !tag_may_override {
            return Some(data);
        }

        let tags: &[&str] = match (is_wan(), has_right_family) {
            (false, _) => &[lan_tag],
            // The node's address may have been replaced by its WAN address when it was fetched from
            // another datacenter. A tagged LAN address must not override that.
            (true, true) => &[wan_tag],
            (true, false) => &[wan_tag, lan_tag],
        };
        let parse_if_right_family =
            |address: &str| address.parse().ok().filter(|ip| has_address(qtype, *ip));
        let service_ip = tags
            .iter()
            .find_map(|tag| parse_if_right_family(&service_tagged_addresses?.get(tag)?.address));
        if let Some(service_ip) = service_ip {
            return Some(Data::Ip(service_ip));
        }
        if has_right_family {
            return Some(Data::Ip(main_ip));
        }
        // An instance that has its own address may not be reachable at its node's addresses.
        if instance_address.is_some() {
            return None;
        }
        let node_tagged_addresses = self.node.tagged_addresses.as_ref()?;
        tags.iter()
            .find_map(|tag| parse_if_right_family(node_tagged_addresses.get(tag)?))
            .map(Data::Ip)
    }
}

/// Returns true if an address record (A or AAAA) for `ip` belongs in the answer to a question of
/// type `qtype`. This includes TXT questions, because Consul answers those with address records
/// too.
///
/// Source: Consul's responses, as recorded in the test file transcripts/dns/service.txt.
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
