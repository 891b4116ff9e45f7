//! The interfaces of the machine with their addresses, as the kernel lists them. Routes only tell
//! which interface has the default one: an address needs no route, and two interfaces may share a
//! network.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::{fmt, fs};

use nix::ifaddrs::getifaddrs;
pub use nix::net::if_::InterfaceFlags;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::SockaddrStorage;

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceAddress {
    pub interface: Interface,
    pub address: IpAddr,
    /// The length of the network's prefix.
    pub prefix_bits: u8,
}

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
    pub(crate) fn host_mask(&self, prefix_bits: u8) -> u128 {
        !u128::MAX.unbounded_shl(self.prefix_bits_max().saturating_sub(prefix_bits).into())
    }

    /// The address of this family that ends with these bits.
    pub(crate) fn with_bits(&self, bits: u128) -> IpAddr {
        let all @ [.., a, b, c, d] = bits.to_be_bytes();
        if self.address.is_ipv4() { [a, b, c, d].into() } else { all.into() }
    }

    /// As in `10.1.2.3/24`; without the prefix if it is the whole address.
    pub fn with_prefix(&self) -> String {
        match self.prefix_bits == self.prefix_bits_max() {
            true => self.address.to_string(),
            false => format!("{}/{}", self.address, self.prefix_bits),
        }
    }
}

impl fmt::Display for InterfaceAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Interface { name, index, hardware_address, .. } = &self.interface;
        let (address, flags) = (self.with_prefix(), self.interface.flags());
        write!(out, "{address} {{{index} {name} {hardware_address} {flags}}}")
    }
}

impl Interface {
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
        Vec::from_iter(names.iter().filter(|(flag, _)| self.has(*flag)).map(|it| it.1)).join("|")
    }
}

/// The addresses in the order of their interfaces; none if the system does not tell them.
pub fn read() -> Vec<InterfaceAddress> {
    let file = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let routes = file("/proc/net/route");
    let default_route = default_ipv4(&routes, GATEWAY);
    let other = default_ipv4(&routes, 0).or_else(|| default_ipv6(&file("/proc/net/ipv6_route")));
    let mut interfaces: BTreeMap<String, Interface> = BTreeMap::new();
    let mut found = Vec::new();
    for entry in getifaddrs().into_iter().flatten() {
        // An address may have a label, as in `eth0:1`.
        let name = entry.interface_name.split(':').next().unwrap_or_default();
        let interface = interfaces.entry(name.to_owned()).or_insert_with(|| Interface {
            name: name.to_owned(),
            index: if_nametoindex(name).unwrap_or_default(),
            hardware_address: String::new(),
            flags: entry.flags,
            has_default_route: default_route.as_deref() == Some(name),
            has_other_default_route: other.as_deref() == Some(name),
        });
        // The system lists an interface before its addresses, if it has a hardware address.
        if let Some(link) = entry.address.as_ref().and_then(SockaddrStorage::as_link_addr) {
            let octets = link.addr().filter(|octets| octets.iter().any(|octet| *octet != 0));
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
        Some(InterfaceAddress { interface, address, prefix_bits })
    };
    let mut addresses: Vec<InterfaceAddress> = found.into_iter().filter_map(complete).collect();
    addresses.sort_by_key(|address| address.interface.index);
    addresses
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| v4.ip().into());
    v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
}

pub fn to_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

/// A route that refuses packets.
const REJECT: u32 = 0x200;
/// A route to a gateway.
const GATEWAY: u32 = 0x2;

/// The interface of the first default route with some flags, as `/proc/net/route` has it.
fn default_ipv4(routes: &str, needed: u32) -> Option<String> {
    let mut columns = routes.lines().map(|line| line.split_whitespace().collect::<Vec<&str>>());
    columns.find_map(|columns| match columns.as_slice() {
        [name, "00000000", _, flags, _, _, _, "00000000", ..] => usable(name, flags, needed),
        _ => None,
    })
}

/// The same of `/proc/net/ipv6_route`.
fn default_ipv6(routes: &str) -> Option<String> {
    let mut columns = routes.lines().map(|line| line.split_whitespace().collect::<Vec<&str>>());
    columns.find_map(|columns| match columns.as_slice() {
        [destination, "00", _, _, _, _, _, _, flags, name]
            if destination.trim_start_matches('0').is_empty() =>
        {
            usable(name, flags, 0)
        }
        _ => None,
    })
}

fn usable(name: &str, flags: &str, needed: u32) -> Option<String> {
    let flags = u32::from_str_radix(flags, 16).ok()?;
    (flags & (REJECT | needed) == needed).then(|| name.to_owned())
}

#[cfg(test)]
pub mod testing {
    use super::*;

    /// An address such as `10.1.2.3/24` on an interface that is up.
    pub fn on(name: &str, address: &str) -> InterfaceAddress {
        let (ip, prefix_bits) = address.split_once('/').unwrap_or((address, ""));
        let address: IpAddr = ip.parse().unwrap();
        let flags = match address.is_loopback() {
            true => InterfaceFlags::IFF_LOOPBACK,
            false => InterfaceFlags::IFF_BROADCAST | InterfaceFlags::IFF_MULTICAST,
        };
        let interface = Interface {
            name: name.to_owned(),
            index: 1,
            hardware_address: String::new(),
            flags: flags | InterfaceFlags::IFF_UP,
            has_default_route: false,
            has_other_default_route: false,
        };
        let whole = if address.is_ipv4() { 32 } else { 128 };
        InterfaceAddress { interface, address, prefix_bits: prefix_bits.parse().unwrap_or(whole) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interface_of_the_default_route_is_read() {
        let ipv4 = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\n\
                    *\t00000000\t00000000\t0201\t0\t0\t10\t00000000\t0\t0\t0\n\
                    eth1\t00000000\t01012C0A\t0003\t0\t0\t100\t00000000\t0\t0\t0\n\
                    eth0\t00000000\t01012C0A\t0003\t0\t0\t200\t00000000\t0\t0\t0\n";
        assert_eq!(default_ipv4(ipv4, GATEWAY).as_deref(), Some("eth1"));
        let tunnel = "tun0\t00000000\t00000000\t0001\t0\t0\t0\t00000000\t0\t0\t0\n";
        assert_eq!(default_ipv4(tunnel, GATEWAY), None);
        assert_eq!(default_ipv4(tunnel, 0).as_deref(), Some("tun0"));
        // Half of all addresses is not the default route.
        let half = "wg0\t00000000\t00000000\t0001\t0\t0\t0\t00000080\t0\t0\t0\n";
        assert_eq!(default_ipv4(half, 0), None);
        let zeros = "0".repeat(32);
        let ipv6 = format!(
            "fd000001{} 40 {zeros} 00 {zeros} 00000100 00000001 00000000 00000001     eth0\n\
             {zeros} 00 {zeros} 00 {zeros} ffffffff 00000001 00000000 00200200       lo\n\
             {zeros} 00 {zeros} 00 {zeros} 00000400 00000001 00000000 00000003     eth1\n",
            "0".repeat(24)
        );
        assert_eq!(default_ipv6(&ipv6).as_deref(), Some("eth1"));
        assert_eq!(default_ipv6("nonsense\n"), None);
    }

    #[test]
    fn this_machine_has_its_loopback_address() {
        let found = read();
        let loopback =
            found.iter().find(|entry| entry.address == std::net::Ipv4Addr::LOCALHOST).unwrap();
        assert_eq!((loopback.interface.name.as_str(), loopback.prefix_bits), ("lo", 8));
        assert!(
            loopback.interface.has(InterfaceFlags::IFF_LOOPBACK) && loopback.interface.index > 0
        );
        let is_sorted = found.is_sorted_by_key(|address| address.interface.index);
        assert!(is_sorted, "{found:?}");
    }
}
