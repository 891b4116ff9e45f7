//! Tests that the proxy's ports can be reached from its own machine. A firewall rule can make a
//! port dead without its listener noticing anything.
//!
//! Invariant: a test gives the listener no connection, so it never reaches an application.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::task::JoinSet;
use tribune_os::net::knock::knock;
use tribune_outcomes::{Cause, Failure};

/// A port on the same machine answers at once, unless its packets are dropped.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// Whether the proxy listens at an address.
#[derive(Clone, Default)]
pub(crate) struct PortState {
    /// The address of the socket, or `None` if the port is not open.
    pub socket: Option<SocketAddr>,
    /// Why clients cannot connect.
    pub failure: Option<Failure>,
}

#[derive(Default)]
pub(crate) struct PortWatch {
    /// The round of tests that is running, if any.
    round: JoinSet<Option<BlockedPort>>,
    /// The first port that was blocked in the last round.
    blocked: Option<BlockedPort>,
}

struct BlockedPort {
    address: SocketAddr,
    failure: Failure,
}

impl PortWatch {
    /// Starts to test the ports, unless the previous round is still running.
    pub fn start_round(&mut self, addresses: Vec<SocketAddr>) {
        if !self.round.is_empty() {
            return;
        }
        self.round.spawn_blocking(move || {
            addresses.into_iter().find_map(|address| {
                let failure = test(address)?;
                Some(BlockedPort { address, failure })
            })
        });
    }

    /// Takes the result of the running round, if that has ended.
    pub fn collect(&mut self) {
        if let Some(Ok(blocked)) = self.round.try_join_next() {
            self.blocked = blocked;
        }
    }

    /// Returns the failure of the port at `address`, if the last round found it blocked.
    pub fn failure_of(&self, address: SocketAddr) -> Option<&Failure> {
        let blocked = self.blocked.as_ref()?;
        (blocked.address == address).then_some(&blocked.failure)
    }
}

/// Tests a port on which this process listens, and returns the failure if it is blocked. This
/// blocks the thread for up to a second.
pub(crate) fn test(listening: SocketAddr) -> Option<Failure> {
    let mut address = listening;
    // The proxy's listeners on `::` serve IPv4 too.
    if address.ip().is_unspecified() {
        address.set_ip(IpAddr::V4(Ipv4Addr::LOCALHOST));
    }
    let error = knock(address, ANSWER_TIME_MAX).err()?;
    // Other errors, such as a lack of file descriptors, say nothing about the port.
    let is_blocked = matches!(
        error.kind(),
        ErrorKind::TimedOut
            | ErrorKind::ConnectionRefused
            | ErrorKind::PermissionDenied
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
    );
    let text = format!("the proxy cannot reach its own port {address}: {error}");
    is_blocked.then(|| Failure::new(Cause::PortBlocked, &text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_blocked_if_it_does_not_answer_and_a_test_gives_it_no_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let is_unsupported = |error: std::io::Error| error.kind() == ErrorKind::Unsupported;
        if knock(address, ANSWER_TIME_MAX).is_err_and(is_unsupported) {
            return;
        }
        assert_eq!(test(address), None);
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

        // A firewall rule that rejects connections looks like a port without a listener.
        drop(listener);
        assert_eq!(test(address).unwrap().cause, Cause::PortBlocked);
    }
}
