//! The interfaces of the machine, and made-up ones for tests.

pub use tribune_os::net::interfaces::{Interface, InterfaceAddress, InterfaceFlags, read, to_bits};

#[cfg(test)]
pub mod testing {
    use std::net::IpAddr;

    use super::*;

    /// An address such as `10.1.2.3/24` on an interface that is up.
    pub fn on(name: &str, address: &str) -> InterfaceAddress {
        let (ip, prefix_bits) = address.split_once('/').unwrap_or((address, ""));
        let address: IpAddr = ip.parse().unwrap();
        let flags = if address.is_loopback() {
            InterfaceFlags::IFF_LOOPBACK
        } else {
            InterfaceFlags::IFF_BROADCAST | InterfaceFlags::IFF_MULTICAST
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
        InterfaceAddress {
            interface,
            address,
            prefix_bits: prefix_bits.parse().unwrap_or(whole),
        }
    }
}
