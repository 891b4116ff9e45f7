//! Tests that a port of this process can be reached from its own machine. A firewall rule can make
//! a port dead without its listener noticing anything.
//!
//! Invariant: a test is harmless. It gives a TCP listener no connection, and asks DNS no question.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::sleep;
use tribune_base::task::{boxed, spawn, spawn_blocking};
use tribune_os::net::knock::knock;
use tribune_outcomes::{Activity, Cause, Part};

use crate::io_causes::cause_of_io;
use crate::registry::Outcomes;
use crate::tracker::Tracker;

/// The pause between two tests of a port.
const TEST_PAUSE: Duration = Duration::from_secs(2);
/// A port on the same machine answers at once, unless its packets are dropped.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);
/// A DNS header with the opcode `STATUS`. The agent answers "not implemented", and counts nothing.
///
/// Source: RFC 1035, 4.1.1.
const DNS_STATUS_REQUEST: [u8; 12] = [0, 0, 0x10, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// A port on which this process listens. The address may be a wildcard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Tcp(SocketAddr),
    /// The agent's DNS server, which listens for UDP and TCP.
    Dns(SocketAddr),
}

/// Tests a port every few seconds, until it is dropped. Drop it no later than the listener.
#[derive(Debug)]
pub struct PortTest {
    task: JoinHandle<()>,
}

impl PortTest {
    /// Starts the tests on the current runtime. `service` suffers if the port is dead, and is empty
    /// if the port serves more than one. `purpose` names the port in errors, such as "HTTP".
    pub fn start(outcomes: &Outcomes, port: Port, service: &str, purpose: &str) -> PortTest {
        let (Port::Tcp(address) | Port::Dns(address)) = port;
        let activity = Activity::of(Part::Listener)
            .for_service(service)
            .named(&address.to_string());
        let tests = keep_testing(outcomes.tracker(activity), port, purpose.to_owned());
        PortTest {
            task: spawn(boxed(tests)),
        }
    }
}

impl Drop for PortTest {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn keep_testing(tracker: Tracker, port: Port, purpose: String) {
    loop {
        sleep(TEST_PAUSE).await;
        match spawn_blocking(move || test(port)).await {
            Ok(Ok(())) => tracker.succeeded(),
            Ok(Err(failed)) => failed.report(&tracker, &purpose),
            Err(_) => return,
        }
    }
}

struct FailedTest {
    protocol: &'static str,
    address: SocketAddr,
    error: io::Error,
}

impl FailedTest {
    fn report(&self, tracker: &Tracker, purpose: &str) {
        let FailedTest {
            protocol,
            address,
            error,
        } = self;
        let Some(cause) = cause_of(error) else {
            return;
        };
        let message = format!(
            "cannot reach the {purpose} port {address} over {protocol} from its own machine: \
             {error}"
        );
        tracker.failed(cause, &message);
    }
}

fn test(port: Port) -> Result<(), FailedTest> {
    let (Port::Tcp(listening) | Port::Dns(listening)) = port;
    let address = local_address_of(listening);
    let failed_over = |protocol| {
        move |error| FailedTest {
            protocol,
            address,
            error,
        }
    };
    if matches!(port, Port::Dns(_)) {
        ask_dns_status(address).map_err(failed_over("UDP"))?;
    }
    match knock(address, ANSWER_TIME_MAX) {
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(()),
        result => result.map_err(failed_over("TCP")),
    }
}

/// Returns the address at which a program on this machine reaches a listener.
fn local_address_of(mut listening: SocketAddr) -> SocketAddr {
    match listening.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => listening.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => listening.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    listening
}

fn ask_dns_status(address: SocketAddr) -> io::Result<()> {
    let mut source = address;
    source.set_port(0);
    let socket = UdpSocket::bind(source)?;
    socket.set_read_timeout(Some(ANSWER_TIME_MAX))?;
    socket.connect(address)?;
    socket.send(&DNS_STATUS_REQUEST)?;
    match socket.recv(&mut [0; DNS_STATUS_REQUEST.len()]) {
        Ok(_) => Ok(()),
        // This is how a read reports its timeout.
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(ErrorKind::TimedOut.into()),
        Err(error) => Err(error),
    }
}

/// Returns `None` if the error says nothing about the port, as on a machine without `::1`.
fn cause_of(error: &io::Error) -> Option<Cause> {
    // The listener is open, so only a filter can drop or refuse a packet on its way.
    if error.kind() == ErrorKind::PermissionDenied {
        return Some(Cause::PortBlocked);
    }
    match cause_of_io(error) {
        Cause::TimedOut | Cause::ConnectionRefused | Cause::Unreachable => Some(Cause::PortBlocked),
        Cause::TooManyOpenFiles => Some(Cause::TooManyOpenFiles),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn an_open_port_passes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(test(Port::Tcp((Ipv4Addr::UNSPECIFIED, port).into())).is_ok());
    }

    #[test]
    fn a_dns_port_whose_packets_get_no_answer_is_blocked() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let Err(failed) = test(Port::Dns(silent.local_addr().unwrap())) else {
            panic!("the test passed");
        };
        assert_eq!(failed.protocol, "UDP");
        assert_eq!(cause_of(&failed.error), Some(Cause::PortBlocked));
    }

    #[test]
    fn an_address_that_the_machine_lacks_proves_nothing() {
        assert_eq!(cause_of(&ErrorKind::AddrNotAvailable.into()), None);
    }
}
