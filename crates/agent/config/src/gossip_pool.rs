//! The default ports of the two gossip pools, and the advice for an operator who has tried to join
//! an agent at another port, such as that of its HTTP API.

use std::net::IpAddr;

/// One of the gossip pools that an agent can join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipPool {
    /// The agents of one datacenter.
    Lan,
    /// The servers of all datacenters.
    Wan,
}

impl GossipPool {
    /// Returns the default of `ports.serf_lan` or `ports.serf_wan`.
    pub fn default_port(self) -> u16 {
        match self {
            GossipPool::Lan => 8301,
            GossipPool::Wan => 8302,
        }
    }

    /// Returns the advice to give after a join at `address` has failed. There is none unless the
    /// address includes a port other than the pool's default.
    pub fn port_advice(self, address: &str) -> Option<String> {
        let port = explicit_port(address)?;
        let default_port = self.default_port();
        if port == default_port {
            return None;
        }
        let rule = match self {
            GossipPool::Lan => "an agent is joined at its gossip port",
            GossipPool::Wan => "a server of another datacenter is joined at its WAN gossip port",
        };
        Some(format!(
            "check the port {port}: {rule}, {default_port} by default"
        ))
    }
}

fn explicit_port(address: &str) -> Option<u16> {
    // The last group of a bare IPv6 address can look like a port.
    if address.parse::<IpAddr>().is_ok() {
        return None;
    }
    let (_host, port) = address.rsplit_once(':')?;
    port.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::GossipPool::{Lan, Wan};

    #[test]
    fn only_a_port_other_than_the_default_gets_advice() {
        for (pool, address, has_advice) in [
            (Lan, "10.0.0.2:8500", true),
            (Lan, "server.example:8300", true),
            (Lan, "[::1]:8302", true),
            (Lan, "10.0.0.2:8301", false),
            (Lan, "10.0.0.2", false),
            (Lan, "server.example", false),
            (Lan, "fd00::8500", false),
            (Lan, "[::1]", false),
            (Wan, "10.0.0.2:8301", true),
            (Wan, "10.0.0.2:8302", false),
        ] {
            let advice = pool.port_advice(address);
            assert_eq!(advice.is_some(), has_advice, "{pool:?} {address}");
        }
    }
}
