//! Finds the default routes portably, by asking the system which source address it would use for a
//! distant network. It connects a UDP socket for that, which sends no packet.
//!
//! Source: RFC 5737 and RFC 3849, which reserve the distant addresses used here for documentation.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use super::{DefaultRoutes, Interface, InterfaceAddress, InterfaceFlags};

#[cfg_attr(
    linux_forms,
    expect(dead_code, reason = "only its parts are tested on Linux")
)]
pub fn default_routes(addresses: &[InterfaceAddress]) -> DefaultRoutes {
    let ipv4 = source_for(Ipv4Addr::UNSPECIFIED.into(), DISTANT_IPV4.into());
    let ipv6 = source_for(Ipv6Addr::UNSPECIFIED.into(), DISTANT_IPV6.into());
    from_sources(addresses, Sources { ipv4, ipv6 })
}

/// The addresses from which packets to distant networks leave.
struct Sources {
    ipv4: Option<IpAddr>,
    ipv6: Option<IpAddr>,
}

/// Returns the local address from which a packet to `distant` would leave, or `None` if there is no
/// route. `wildcard` is the unspecified address of the same family.
fn source_for(wildcard: IpAddr, distant: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((wildcard, ANY_PORT)).ok()?;
    socket.connect((distant, DISCARD_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Finds the interfaces through which the default routes lead, without reading the routing table.
/// They are the interfaces that own `sources`, the local addresses from which packets to distant
/// networks are sent.
///
/// The result also says whether the IPv4 default route leads to a gateway (`to_gateway`). An
/// address does not show that, so it is assumed unless the interface is a point-to-point link, such
/// as a tunnel.
fn from_sources(addresses: &[InterfaceAddress], sources: Sources) -> DefaultRoutes {
    let ipv4 = interface_with(addresses, sources.ipv4);
    let ipv6 = interface_with(addresses, sources.ipv6);
    let to_gateway = ipv4.filter(|interface| !interface.has(InterfaceFlags::IFF_POINTOPOINT));
    DefaultRoutes {
        to_gateway: to_gateway.map(|interface| interface.name.clone()),
        other: ipv4.or(ipv6).map(|interface| interface.name.clone()),
    }
}

fn interface_with(addresses: &[InterfaceAddress], address: Option<IpAddr>) -> Option<&Interface> {
    let entry = addresses
        .iter()
        .find(|entry| Some(entry.address) == address)?;
    Some(&entry.interface)
}

const DISTANT_IPV4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
const DISTANT_IPV6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
const ANY_PORT: u16 = 0;
const DISCARD_PORT: u16 = 9;

#[cfg(test)]
mod tests {
    use super::super::Interface;
    use super::*;

    fn on(name: &str, address: &str, flags: InterfaceFlags) -> InterfaceAddress {
        let interface = Interface {
            name: name.to_owned(),
            index: 1,
            hardware_address: String::new(),
            flags,
            has_default_route: false,
            has_other_default_route: false,
        };
        InterfaceAddress {
            interface,
            address: address.parse().unwrap(),
            prefix_bits: 24,
        }
    }

    #[test]
    fn the_source_address_names_the_interface_of_the_default_route() {
        let machine = [
            on("en0", "10.1.2.3", InterfaceFlags::IFF_BROADCAST),
            on("en1", "fd00::3", InterfaceFlags::IFF_BROADCAST),
            on("utun4", "10.9.0.5", InterfaceFlags::IFF_POINTOPOINT),
        ];
        for (ipv4, ipv6, expected) in [
            ("10.1.2.3", "fd00::3", (Some("en0"), Some("en0"))),
            ("10.9.0.5", "", (None, Some("utun4"))),
            ("", "fd00::3", (None, Some("en1"))),
            ("", "", (None, None)),
        ] {
            let sources = Sources {
                ipv4: ipv4.parse().ok(),
                ipv6: ipv6.parse().ok(),
            };
            let found = from_sources(&machine, sources);
            assert_eq!(
                (found.to_gateway.as_deref(), found.other.as_deref()),
                expected
            );
        }
    }

    #[test]
    fn the_system_tells_the_source_address() {
        let loopback = Ipv4Addr::LOCALHOST.into();
        assert_eq!(
            source_for(Ipv4Addr::UNSPECIFIED.into(), loopback),
            Some(loopback)
        );
    }
}
