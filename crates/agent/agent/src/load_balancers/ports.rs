//! Opens the ports of load balancers.

use std::fmt::Display;
use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::time::Duration;

use tribune_base::listeners::open_at_start;
use tribune_config::RuntimeConfig;
use tribune_config::runtime::BalancerConfig;
use tribune_os::net::sockets;

/// Opens a port. If the port is in use, this retries for up to `time_max`, because a previous
/// process may be about to exit.
///
/// # Errors
/// If the port is still in use after that time, or cannot be opened for another reason.
pub async fn listen(
    address: &(impl ToSocketAddrs + Display),
    time_max: Duration,
) -> io::Result<TcpListener> {
    let bind = async || sockets::listen_at(address);
    open_at_start(address, PURPOSE, time_max, bind).await
}

/// Opens the port of an agent's load balancer, retrying for up to `time_max` while it is in use.
/// The agent's configuration decides whether the socket accepts both IPv4 and IPv6.
pub(super) async fn listen_in_agent(
    address: SocketAddr,
    config: &RuntimeConfig,
    time_max: Duration,
) -> io::Result<TcpListener> {
    let bind = async || {
        if serves_both_families(address, config) {
            sockets::listen(address)
        } else {
            sockets::listen_in_one_family(address)
        }
    };
    open_at_start(&address, PURPOSE, time_max, bind).await
}

/// Whether a socket at `address` should accept both IPv4 and IPv6. That is the case for `::`, and
/// for `0.0.0.0` on a node that advertises IPv6, unless another balancer uses the same port for the
/// other address family.
pub(crate) fn serves_both_families(address: SocketAddr, config: &RuntimeConfig) -> bool {
    let uses_ipv6 = address.is_ipv6() || config.network.advertise.is_ipv6();
    let balancers = config.balancers();
    let is_other_family_taken = balancers
        .iter()
        .flat_map(BalancerConfig::addresses)
        .any(|other| other.port() == address.port() && other.is_ipv6() != address.is_ipv6());
    uses_ipv6 && !is_other_family_taken
}

/// The name of a load balancer's port in log messages.
const PURPOSE: &str = "load_balancer";

/// Describes why a load balancer cannot listen. `own_addresses` belong to the running balancers.
pub(super) fn cannot_listen(
    address: SocketAddr,
    error: &io::Error,
    mut own_addresses: impl Iterator<Item = SocketAddr>,
) -> String {
    let is_in_use = error.kind() == io::ErrorKind::AddrInUse;
    let own_on_same_port = own_addresses.find(|own| own.port() == address.port());
    let hint = match own_on_same_port {
        Some(bound) if is_in_use => format!(
            ". This agent's load balancer at {bound} is using the port. To change its address, \
             restart the agent"
        ),
        _ => String::new(),
    };
    format!("load_balancer: cannot listen on {address}: {error}{hint}")
}

#[cfg(test)]
mod tests {
    use tribune_base::listeners::ENDING_TIME_MAX;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_load_balancer_waits_for_the_port_of_a_process_that_is_ending() {
        let earlier = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = earlier.local_addr().unwrap();
        let ends = async {
            let never = std::future::pending::<()>();
            assert!(
                tokio::time::timeout(ENDING_TIME_MAX / 2, never)
                    .await
                    .is_err()
            );
            drop(earlier);
        };
        let (opened, ()) = tokio::join!(listen(&address, ENDING_TIME_MAX), ends);
        assert_eq!(opened.unwrap().local_addr().unwrap(), address);
    }

    #[test]
    fn the_error_for_an_own_port_says_what_to_do() {
        let text = |kind: io::ErrorKind, bound: &str| {
            let own_addresses = std::iter::once(bound.parse().unwrap());
            cannot_listen(([127, 0, 0, 1], 8080).into(), &kind.into(), own_addresses)
        };
        let hint = "load balancer at 0.0.0.0:8080 is using the port. To change its address, \
                    restart the agent";
        assert!(text(io::ErrorKind::AddrInUse, "0.0.0.0:8080").ends_with(hint));
        assert!(!text(io::ErrorKind::AddrInUse, "0.0.0.0:9090").contains("restart"));
        assert!(!text(io::ErrorKind::PermissionDenied, "0.0.0.0:8080").contains("restart"));
    }
}
