//! Finds the advertised address of each IP family, and warns if the agent does not listen on one.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{Host, NetworkConfig, Reader};
use crate::environment::InterfaceAddress;
use crate::error::Findings;

/// Returns the advertised addresses under the tags `lan_ipv4`, `wan_ipv6` and so on.
///
/// Each tag takes its own setting, or else the main advertise address if that is in the right
/// family. If there is no separate WAN address in a family, other datacenters get the LAN address.
pub(super) fn by_family(
    reader: &mut Reader<'_>,
    host: Host,
    lan: IpAddr,
    wan: IpAddr,
) -> BTreeMap<String, IpAddr> {
    let mut tagged = BTreeMap::new();
    for (family, is_ipv6) in [("ipv4", false), ("ipv6", true)] {
        let lan_setting =
            family_setting(reader, host, &format!("advertise_addr_{family}"), is_ipv6);
        let wan_setting = family_setting(
            reader,
            host,
            &format!("advertise_addr_wan_{family}"),
            is_ipv6,
        );
        let main_lan = in_family(lan, is_ipv6);
        let main_wan = in_family(wan, is_ipv6);
        let lan_address = lan_setting.or(main_lan);
        // Choose the WAN address for this IP family. If the general WAN address (`wan`) merely
        // equals the general LAN address (`lan`), a more specific setting such as
        // `advertise_addr_ipv4` takes precedence over it.
        let separate_wan = main_wan.filter(|wan| *wan != lan);
        let wan_address = wan_setting.or(separate_wan).or(lan_setting).or(main_wan);

        if let Some(address) = lan_address {
            tagged.insert(format!("lan_{family}"), address);
        }
        if let Some(address) = wan_address {
            tagged.insert(format!("wan_{family}"), address);
        }
    }
    tagged
}

/// Reads a key such as `advertise_addr_ipv6`, and warns unless it is one address of that family.
fn family_setting(reader: &mut Reader<'_>, host: Host, key: &str, is_ipv6: bool) -> Option<IpAddr> {
    // Return early for an unset key, because creating a `Reader` lists the interfaces, which is
    // slow.
    if reader.settings.get::<String>(key).trim().is_empty() {
        return None;
    }
    // Discard any errors from parsing this setting. It only supplies a tagged address of the node,
    // so a mistake causes the warning below and must not stop the agent.
    let parsed = Reader::new(reader.settings, host, &mut Findings::default()).one(key);
    let address = parsed.and_then(|address| in_family(address, is_ipv6));
    if address.is_none() {
        reader.findings.warn(format!(
            "{key} is ignored: it is not one address of its family"
        ));
    }
    address
}

/// Returns the address if it belongs to the given IP family and is not the wildcard address.
fn in_family(address: IpAddr, is_ipv6: bool) -> Option<IpAddr> {
    let is_usable = address.is_ipv6() == is_ipv6 && !address.is_unspecified();
    is_usable.then_some(address)
}

/// Returns a warning for each advertised address at which other agents will find no open port.
pub(super) fn closed_port_warnings(
    network: &NetworkConfig,
    is_server: bool,
    interfaces: &[InterfaceAddress],
) -> Vec<String> {
    let local_ips: Vec<_> = interfaces
        .iter()
        .map(|interface| interface.address)
        .collect();
    let server_listener = is_server.then_some(network.server);
    // Each item has the setting's key, the advertised address, and the gossip listener behind it.
    let mut advertised = vec![("advertise_addr", network.advertise, network.serf_lan)];
    let gossips_on_wan = is_server && network.serf_wan.is_some();
    if gossips_on_wan && network.advertise_wan != network.advertise {
        advertised.push((
            "advertise_addr_wan",
            network.advertise_wan,
            network.serf_wan,
        ));
    }

    let mut warnings = Vec::new();
    for (key, address, gossip_listener) in advertised {
        let mut listeners = gossip_listener.into_iter().chain(server_listener);
        let closed = listeners.find(|listener| !is_open(address, listener.ip(), &local_ips));
        let Some(listener) = closed else {
            continue;
        };
        // A wildcard listener is unreachable only if an IPv6 address is advertised on a machine
        // that has none.
        let remedy = if listener.ip().is_unspecified() {
            "this machine has no IPv6 address".to_owned()
        } else {
            format!("the agent listens at {listener} only. Set bind_addr to 0.0.0.0")
        };
        warnings.push(format!(
            "{key} is {address}, where other agents will find no open port: {remedy}"
        ));
    }
    warnings
}

/// Whether traffic to the advertised address can reach the listener. An address that is not on this
/// machine may be forwarded by NAT, so it counts as open if it is in the listener's IP family.
fn is_open(advertised: IpAddr, listener: IpAddr, local_ips: &[IpAddr]) -> bool {
    if listener.is_unspecified() {
        // A wildcard listener accepts both IPv4 and IPv6. We assume that every machine can receive
        // IPv4, but it can receive IPv6 only if one of its interfaces has an IPv6 address.
        return advertised.is_ipv4() || local_ips.iter().any(IpAddr::is_ipv6);
    }
    let is_translated =
        advertised.is_ipv4() == listener.is_ipv4() && !local_ips.contains(&advertised);
    advertised == listener || is_translated
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_closed_unless_it_is_bound_or_may_be_translated() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let own = ["127.0.0.1", "10.0.0.1", "10.0.0.2", "fd00::1"].map(ip);
        for (advertised, listener, expected) in [
            ("10.0.0.1", "0.0.0.0", true),
            ("fd00::1", "0.0.0.0", true),
            ("10.0.0.1", "::", true),
            ("10.0.0.1", "10.0.0.1", true),
            ("203.0.113.1", "10.0.0.1", true),
            ("10.0.0.2", "10.0.0.1", false),
            ("10.0.0.1", "127.0.0.1", false),
            ("fd00::1", "10.0.0.1", false),
            ("203.0.113.1", "fd00::1", false),
        ] {
            let found = is_open(ip(advertised), ip(listener), &own);
            assert_eq!(found, expected, "{advertised} at {listener}");
        }
        assert!(!is_open(ip("fd00::1"), ip("0.0.0.0"), &own[..3]));
    }
}
