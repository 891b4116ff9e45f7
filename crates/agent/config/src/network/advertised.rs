//! Finds the advertised address of each family, and warns of one at which no port is open.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::{Host, NetworkConfig, Reader};
use crate::environment::InterfaceAddress;
use crate::error::Findings;

/// Each tag has its own setting, else the main address if that fits. Other datacenters get the
/// local address of a family for which they have none.
pub(super) fn by_family(
    reader: &mut Reader<'_>,
    host: Host,
    (lan, wan): (IpAddr, IpAddr),
) -> BTreeMap<String, IpAddr> {
    let mut tagged = BTreeMap::new();
    for (family, is_ipv6) in [("ipv4", false), ("ipv6", true)] {
        let fits = |address: &IpAddr| address.is_ipv6() == is_ipv6 && !address.is_unspecified();
        let mut setting = |key: String| {
            // A new reader lists the machine's interfaces, which takes time.
            if reader.settings.get::<String>(&key).trim().is_empty() {
                return None;
            }
            // Nothing depends on these addresses, so a mistake does not stop the agent.
            let found = Reader::new(reader.settings, host, &mut Findings::default()).one(&key);
            let found = found.filter(fits);
            if found.is_none() {
                reader.findings.warn(format!(
                    "{key} is ignored: it is not one address of its family"
                ));
            }
            found
        };
        let local = setting(format!("advertise_addr_{family}"));
        let remote = setting(format!("advertise_addr_wan_{family}"));
        let remote = remote.or(Some(wan).filter(|wan| fits(wan) && *wan != lan));
        let remote = remote.or(local).or(Some(wan).filter(fits));
        let local = local.or(Some(lan).filter(fits));
        tagged.extend(local.map(|address| (format!("lan_{family}"), address)));
        tagged.extend(remote.map(|address| (format!("wan_{family}"), address)));
    }
    tagged
}

/// A warning for each advertised address whose ports other agents will find closed. One of another
/// machine may be translated to that of the agent, so it counts as open if it has the same family.
pub(super) fn closed(
    network: &NetworkConfig,
    is_server: bool,
    interfaces: &[InterfaceAddress],
) -> Vec<String> {
    let own: Vec<_> = interfaces
        .iter()
        .map(|interface| interface.address)
        .collect();
    let server = Some(network.server).filter(|_| is_server);
    let mut advertised = vec![(
        "advertise_addr",
        network.advertise,
        [network.serf_lan, server],
    )];
    if is_server && network.serf_wan.is_some() && network.advertise_wan != network.advertise {
        advertised.push((
            "advertise_addr_wan",
            network.advertise_wan,
            [network.serf_wan, server],
        ));
    }
    let warning = |(key, address, listeners): (&str, IpAddr, [Option<SocketAddr>; 2])| {
        let mut listeners = listeners.into_iter().flatten();
        let listener = listeners.find(|listener| !is_open(address, listener.ip(), &own))?;
        let remedy = if listener.ip().is_unspecified() {
            "this machine has no IPv6 address".to_owned()
        } else {
            format!("the agent listens at {listener} only. Set bind_addr to 0.0.0.0")
        };
        Some(format!(
            "{key} is {address}, where other agents will find no open port: {remedy}"
        ))
    };
    advertised.into_iter().filter_map(warning).collect()
}

fn is_open(advertised: IpAddr, listener: IpAddr, own: &[IpAddr]) -> bool {
    if listener.is_unspecified() {
        return advertised.is_ipv4() || own.iter().any(IpAddr::is_ipv6);
    }
    let is_translated = advertised.is_ipv4() == listener.is_ipv4() && !own.contains(&advertised);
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
