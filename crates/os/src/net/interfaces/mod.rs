//! The interfaces of the machine with their addresses, as the kernel lists them. Routes only tell
//! which interface has the default one: an address needs no route, and two interfaces may share a
//! network.

#[cfg(any(test, not(linux_forms)))]
mod route_probe;
#[cfg(linux_forms)]
mod route_table;

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
pub use nix::net::if_::InterfaceFlags;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::SockaddrStorage;

#[cfg(not(linux_forms))]
use self::route_probe::default_routes;
#[cfg(linux_forms)]
use self::route_table::default_routes;

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceAddress {
    pub interface: Interface,
    pub address: IpAddr,
    /// The length of the network's prefix.
    pub prefix_bits: u8,
}

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    /// The kernel's number.
    pub index: u32,
    /// Empty if it has none.
    pub hardware_address: String,
    pub flags: InterfaceFlags,
    /// Whether the default route for IPv4 leads through it to a gateway.
    pub has_default_route: bool,
    /// Whether it has the default route of a machine without such a gateway: to a tunnel, or for
    /// IPv6.
    pub has_other_default_route: bool,
}

impl InterfaceAddress {
    /// The bits of an address of this family.
    pub fn prefix_bits_max(&self) -> u8 {
        if self.address.is_ipv4() { 32 } else { 128 }
    }

    /// The bits that follow a prefix in an address of this family.
    pub fn host_mask(&self, prefix_bits: u8) -> u128 {
        !u128::MAX.unbounded_shl(self.prefix_bits_max().saturating_sub(prefix_bits).into())
    }

    /// The address of this family that ends with these bits.
    pub fn with_bits(&self, bits: u128) -> IpAddr {
        let all @ [.., a, b, c, d] = bits.to_be_bytes();
        if self.address.is_ipv4() {
            [a, b, c, d].into()
        } else {
            all.into()
        }
    }

    /// As in `10.1.2.3/24`; without the prefix if it is the whole address.
    pub fn with_prefix(&self) -> String {
        if self.prefix_bits == self.prefix_bits_max() {
            self.address.to_string()
        } else {
            format!("{}/{}", self.address, self.prefix_bits)
        }
    }
}

impl fmt::Display for InterfaceAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Interface {
            name,
            index,
            hardware_address,
            ..
        } = &self.interface;
        let address = self.with_prefix();
        let flags = self.interface.flags();
        write!(
            out,
            "{address} {{{index} {name} {hardware_address} {flags}}}"
        )
    }
}

impl Interface {
    /// True if it has this flag.
    pub fn has(&self, flag: InterfaceFlags) -> bool {
        self.flags.contains(flag)
    }

    /// The names of its flags, with bars between.
    pub fn flags(&self) -> String {
        let names = [
            (InterfaceFlags::IFF_UP, "up"),
            (InterfaceFlags::IFF_BROADCAST, "broadcast"),
            (InterfaceFlags::IFF_LOOPBACK, "loopback"),
            (InterfaceFlags::IFF_POINTOPOINT, "pointtopoint"),
            (InterfaceFlags::IFF_MULTICAST, "multicast"),
        ];
        let set = names.iter().filter(|(flag, _)| self.has(*flag));
        set.map(|(_, name)| *name).collect::<Vec<_>>().join("|")
    }
}

/// The addresses in the order of their interfaces; none if the system does not tell them.
pub fn read() -> Vec<InterfaceAddress> {
    let mut interfaces: HashMap<String, Interface> = HashMap::new();
    let mut found = Vec::new();
    for entry in getifaddrs().into_iter().flatten() {
        // An address may have a label, as in `eth0:1`.
        let name = entry.interface_name.split(':').next().unwrap_or_default();
        let interface = interfaces
            .entry(name.to_owned())
            .or_insert_with(|| Interface {
                name: name.to_owned(),
                index: index_of(name).unwrap_or_default(),
                hardware_address: String::new(),
                flags: entry.flags,
                has_default_route: false,
                has_other_default_route: false,
            });
        // The system lists an interface before its addresses, if it has a hardware address.
        if let Some(link) = entry
            .address
            .as_ref()
            .and_then(SockaddrStorage::as_link_addr)
        {
            let octets = link
                .addr()
                .filter(|octets| octets.iter().any(|octet| *octet != 0));
            let octets = octets.iter().flatten().map(|octet| format!("{octet:02x}"));
            interface.hardware_address = octets.collect::<Vec<String>>().join(":");
        } else if let Some(address) = entry.address.as_ref().and_then(ip) {
            let mask = entry.netmask.as_ref().and_then(ip).map_or(0, to_bits);
            let prefix_bits = u8::try_from(mask.count_ones()).unwrap_or(u8::MAX);
            found.push((name.to_owned(), address, prefix_bits));
        }
    }
    let complete = |(name, address, prefix_bits)| {
        let interface = interfaces.get(&name)?.clone();
        Some(InterfaceAddress {
            interface,
            address,
            prefix_bits,
        })
    };
    let mut addresses: Vec<InterfaceAddress> = found.into_iter().filter_map(complete).collect();
    addresses.sort_by_key(|address| address.interface.index);
    let DefaultRoutes { to_gateway, other } = default_routes(&addresses);
    for InterfaceAddress { interface, .. } in &mut addresses {
        interface.has_default_route = to_gateway.as_ref() == Some(&interface.name);
        interface.has_other_default_route = other.as_ref() == Some(&interface.name);
    }
    addresses
}

/// The names of the interfaces that have the two kinds of default route of [`Interface`].
#[derive(Debug, PartialEq)]
struct DefaultRoutes {
    to_gateway: Option<String>,
    other: Option<String>,
}

/// The kernel's number for the interface with this name.
pub fn index_of(name: &str) -> Option<u32> {
    if_nametoindex(name).ok()
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| v4.ip().into());
    v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
}

/// An address as a number.
pub fn to_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_its_loopback_address() {
        let found = read();
        let loopback = found
            .iter()
            .find(|entry| entry.address == std::net::Ipv4Addr::LOCALHOST)
            .unwrap();
        let name = if cfg!(target_os = "macos") {
            "lo0"
        } else {
            "lo"
        };
        assert_eq!(
            (loopback.interface.name.as_str(), loopback.prefix_bits),
            (name, 8)
        );
        assert!(
            loopback.interface.has(InterfaceFlags::IFF_LOOPBACK) && loopback.interface.index > 0
        );
        let is_sorted = found.is_sorted_by_key(|address| address.interface.index);
        assert!(is_sorted, "{found:?}");
    }
}
