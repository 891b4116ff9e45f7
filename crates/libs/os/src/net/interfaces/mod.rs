//! The network interfaces of the machine and their addresses, as the kernel lists them. Routes are
//! used only to find the interface with the default route. They cannot map addresses to interfaces,
//! because an address may have no route, and two interfaces may share a network.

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
    /// The kernel's index for the interface.
    pub index: u32,
    /// The MAC address of the interface. Empty if it has none.
    pub hardware_address: String,
    pub flags: InterfaceFlags,
    /// True if the default IPv4 route leads through this interface to a gateway.
    pub has_default_route: bool,
    /// The fallback for `has_default_route`: if that is false for all interfaces, the one with this
    /// flag counts as the machine's default interface.
    ///
    /// True if a default route of any kind leads through this interface, even one without a
    /// gateway, as into a tunnel. Only one interface gets this flag, and an IPv4 route is preferred
    /// to an IPv6 route.
    pub has_other_default_route: bool,
}

impl InterfaceAddress {
    /// Returns the number of bits in an address of this family: 32 for IPv4, and 128 for IPv6.
    pub fn prefix_bits_max(&self) -> u8 {
        if self.address.is_ipv4() { 32 } else { 128 }
    }

    /// Returns a mask of the host bits, which follow a network prefix of length `prefix_bits`.
    pub fn host_mask(&self, prefix_bits: u8) -> u128 {
        let host_bits = self.prefix_bits_max().saturating_sub(prefix_bits);
        let network_mask = u128::MAX.unbounded_shl(host_bits.into());
        !network_mask
    }

    /// Converts a number to an address of this family. IPv4 uses only the lowest 32 bits.
    pub fn with_bits(&self, bits: u128) -> IpAddr {
        let octets = bits.to_be_bytes();
        if self.address.is_ipv4() {
            let [.., a, b, c, d] = octets;
            [a, b, c, d].into()
        } else {
            octets.into()
        }
    }

    /// Formats the address as in `10.1.2.3/24`. A prefix that covers the whole address is omitted.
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
    /// Returns true if the interface has this flag.
    pub fn has(&self, flag: InterfaceFlags) -> bool {
        self.flags.contains(flag)
    }

    /// Returns the names of the interface's flags, separated by `|`.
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

/// Lists the machine's addresses, ordered by interface index. The list is empty if the system does
/// not report them.
pub fn read() -> Vec<InterfaceAddress> {
    let mut addresses = list_addresses();
    let DefaultRoutes { to_gateway, other } = default_routes(&addresses);
    for InterfaceAddress { interface, .. } in &mut addresses {
        interface.has_default_route = to_gateway.as_ref() == Some(&interface.name);
        interface.has_other_default_route = other.as_ref() == Some(&interface.name);
    }
    addresses
}

/// Lists the addresses of all network interfaces, ordered by interface index. The fields
/// `has_default_route` and `has_other_default_route` are left false, for the caller to fill in.
fn list_addresses() -> Vec<InterfaceAddress> {
    let mut interfaces: HashMap<String, Interface> = HashMap::new();
    let mut ip_entries = Vec::new();
    for entry in getifaddrs().into_iter().flatten() {
        // The interface name may be followed by a label, as in `eth0:1`.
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
            interface.hardware_address = format_hardware_address(link.addr());
        } else if let Some(address) = entry.address.as_ref().and_then(ip_of) {
            let mask = entry.netmask.as_ref().and_then(ip_of).map_or(0, to_bits);
            let prefix_bits = u8::try_from(mask.count_ones()).unwrap_or(u8::MAX);
            ip_entries.push((name.to_owned(), address, prefix_bits));
        }
    }

    let mut addresses = Vec::new();
    for (name, address, prefix_bits) in ip_entries {
        if let Some(interface) = interfaces.get(&name) {
            addresses.push(InterfaceAddress {
                interface: interface.clone(),
                address,
                prefix_bits,
            });
        }
    }
    addresses.sort_by_key(|address| address.interface.index);
    addresses
}

/// Formats a MAC address as in `02:00:5e:10:00:01`. A missing or all-zero address, such as that of
/// the loopback interface, yields an empty string.
fn format_hardware_address(octets: Option<[u8; 6]>) -> String {
    match octets {
        None | Some([0, 0, 0, 0, 0, 0]) => String::new(),
        Some(octets) => octets.map(|octet| format!("{octet:02x}")).join(":"),
    }
}

/// The names of the network interfaces that have a default route, from which the machine's default
/// [`Interface`] is chosen.
///
/// The first choice is `to_gateway`, whose IPv4 default route leads to a gateway. The fallback is
/// `other`, which has a default route of any kind, for example into a tunnel or for IPv6.
#[derive(Debug, PartialEq)]
struct DefaultRoutes {
    to_gateway: Option<String>,
    other: Option<String>,
}

/// Returns the kernel's index for the interface with this name.
pub fn index_of(name: &str) -> Option<u32> {
    if_nametoindex(name).ok()
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    if let Some(v4) = address.as_sockaddr_in() {
        return Some(v4.ip().into());
    }
    address.as_sockaddr_in6().map(|v6| v6.ip().into())
}

/// Converts an address to a number. An IPv4 address takes the lowest 32 bits.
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
