//! The default routes on Linux, from the kernel's tables.

use super::{DefaultRoutes, InterfaceAddress};
use crate::files::read_lossy;

/// Finds the two candidates for the machine's default interface. The first choice, `to_gateway`,
/// has an IPv4 default route that leads to a gateway. The fallback, `other`, has a default route of
/// any kind, preferably for IPv4.
pub fn default_routes(_: &[InterfaceAddress]) -> DefaultRoutes {
    let read = |path: &str| read_lossy(path).unwrap_or_default();
    let ipv4_routes = read("/proc/net/route");
    let any_default = default_ipv4(&ipv4_routes, NO_FLAGS)
        .or_else(|| default_ipv6(&read("/proc/net/ipv6_route")));
    DefaultRoutes {
        to_gateway: default_ipv4(&ipv4_routes, GATEWAY),
        other: any_default,
    }
}

const NO_FLAGS: u32 = 0;
/// The flag of a route that rejects packets.
const REJECT: u32 = 0x200;
/// The flag of a route that leads to a gateway.
const GATEWAY: u32 = 0x2;

/// Returns the interface of the first default route that has all of `required_flags`. `routes` is
/// the content of `/proc/net/route`.
fn default_ipv4(routes: &str, required_flags: u32) -> Option<String> {
    for line in routes.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        // The second column is the destination, and the eighth is the mask. Both are zero for a
        // default route.
        if let [name, "00000000", _, flags, _, _, _, "00000000", ..] = columns.as_slice()
            && is_usable(flags, required_flags)
        {
            return Some((*name).to_owned());
        }
    }
    None
}

/// Returns the interface of the first default route for IPv6. `routes` is the content of
/// `/proc/net/ipv6_route`.
fn default_ipv6(routes: &str) -> Option<String> {
    for line in routes.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        // The second column is the prefix length. It is zero for a default route, as is the
        // destination.
        if let [destination, "00", _, _, _, _, _, _, flags, name] = columns.as_slice()
            && destination.trim_start_matches('0').is_empty()
            && is_usable(flags, NO_FLAGS)
        {
            return Some((*name).to_owned());
        }
    }
    None
}

/// Returns true if a route's hexadecimal `flags` include `required_flags`, and not `REJECT`.
fn is_usable(flags: &str, required_flags: u32) -> bool {
    let Ok(flags) = u32::from_str_radix(flags, 16) else {
        return false;
    };
    let rejects = flags & REJECT != 0;
    let has_required_flags = flags & required_flags == required_flags;
    has_required_flags && !rejects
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
}
