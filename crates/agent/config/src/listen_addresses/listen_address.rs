//! The address at which a listener accepts connections, and when two such addresses collide.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl ListenAddress {
    pub fn tcp(&self) -> Option<SocketAddr> {
        match self {
            ListenAddress::Tcp(address) => Some(*address),
            ListenAddress::Unix(_) => None,
        }
    }

    pub(super) fn collides_with(&self, other: &ListenAddress) -> bool {
        match (self.tcp(), other.tcp()) {
            (Some(address), Some(other)) => {
                PortClaim::of_agent(address).collides_with(PortClaim::of_agent(other))
            }
            _ => self == other,
        }
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ListenAddress::Tcp(address) => fmt::Display::fmt(address, f),
            ListenAddress::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

/// The address and port that a listener needs for itself.
#[derive(Clone, Copy, Debug)]
pub struct PortClaim {
    pub address: SocketAddr,
    /// Whether a wildcard address stands for both IPv4 and IPv6.
    pub has_both_families: bool,
}

impl PortClaim {
    /// Describes the port that one of the agent's own listeners occupies. If `address` is `0.0.0.0`
    /// or `::`, the listener occupies that port for both IPv4 and IPv6.
    pub fn of_agent(address: SocketAddr) -> PortClaim {
        PortClaim {
            address,
            has_both_families: true,
        }
    }

    pub fn collides_with(self, other: PortClaim) -> bool {
        self.covers(other.address) || other.covers(self.address)
    }

    /// True if this listener would also receive the connections for the address `other`.
    fn covers(self, other: SocketAddr) -> bool {
        // Port 0 lets the system choose a free port, so it never collides.
        if self.address.port() == 0 || self.address.port() != other.port() {
            return false;
        }
        if self.address.ip() == other.ip() {
            return true;
        }
        let covers_family = self.has_both_families || self.address.is_ipv6() == other.is_ipv6();
        self.address.ip().is_unspecified() && covers_family
    }
}
