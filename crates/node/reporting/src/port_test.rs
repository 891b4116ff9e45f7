//! Tests that a port of this process can be reached from its own machine. A firewall rule can make
//! a port dead without its listener noticing anything.
//!
//! Invariant: a test is harmless. The listener never sees a connection, and the DNS request has no
//! name to look up.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tribune_base::task::{boxed, spawn, spawn_blocking};
use tribune_os::net::knock::knock;
use tribune_outcomes::{Activity, Cause, Failure, Part};

use crate::io_causes::cause_of_io;
use crate::registry::Outcomes;
use crate::tracker::Tracker;

/// The pause between two tests of a port.
const TEST_PAUSE: Duration = Duration::from_secs(2);
/// A port on the same machine answers at once, unless its packets are dropped.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);
/// Each running test occupies a thread, and a proxy may have hundreds of ports.
const TESTS_AT_ONCE_MAX: usize = 4;
/// A DNS header with the opcode `STATUS`. The agent answers "not implemented", and counts nothing.
///
/// Source: RFC 1035, 4.1.1.
const DNS_STATUS_REQUEST: [u8; 12] = [0, 0, 0x10, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// The permits that all [`PortTest`]s of the process share.
static TEST_PERMITS: Semaphore = Semaphore::const_new(TESTS_AT_ONCE_MAX);

/// A port on which this process listens. The address may be a wildcard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Tcp(SocketAddr),
    /// The agent's DNS server, which listens for UDP and TCP.
    Dns(SocketAddr),
}

impl Port {
    /// Tests the port once, which takes up to two seconds. Returns the failure if the test proves
    /// one. `purpose` names the port in the error, such as "HTTP".
    pub async fn test(self, purpose: &str) -> Option<Failure> {
        let result = spawn_blocking(move || test(self)).await.ok()?;
        result.err()?.failure(purpose)
    }
}

/// Tests a port every few seconds, until it is dropped. Drop it no later than the listener.
#[derive(Debug)]
pub struct PortTest {
    task: JoinHandle<()>,
    last_failure: watch::Receiver<Option<Failure>>,
}

impl PortTest {
    /// Starts the tests on the current runtime. `service` suffers if the port is dead, and is empty
    /// if the port serves more than one. `purpose` names the port in errors, such as "HTTP".
    pub fn start(outcomes: &Outcomes, port: Port, service: &str, purpose: &str) -> PortTest {
        let (Port::Tcp(address) | Port::Dns(address)) = port;
        let activity = Activity::of(Part::Listener)
            .for_service(service)
            .named(&address.to_string());
        PortTest::spawn(port, purpose, Some(outcomes.tracker(activity)))
    }

    /// Like [`PortTest::start`], for a process that passes on [`PortTest::failure`] by itself.
    pub fn start_untracked(port: Port, purpose: &str) -> PortTest {
        PortTest::spawn(port, purpose, None)
    }

    /// Returns the failure of the last test, or `None` if it passed or no test has ended yet.
    pub fn failure(&self) -> Option<Failure> {
        self.last_failure.borrow().clone()
    }

    fn spawn(port: Port, purpose: &str, tracker: Option<Tracker>) -> PortTest {
        let purpose = purpose.to_owned();
        let (results, last_failure) = watch::channel(None);
        let task = spawn(boxed(async move {
            loop {
                sleep(TEST_PAUSE).await;
                let permit = TEST_PERMITS.acquire().await;
                let failure = port.test(&purpose).await;
                drop(permit);
                if let Some(tracker) = &tracker {
                    tracker.record(failure.clone());
                }
                results.send_replace(failure);
            }
        }));
        PortTest { task, last_failure }
    }
}

impl Drop for PortTest {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct FailedTest {
    protocol: &'static str,
    address: SocketAddr,
    error: io::Error,
}

impl FailedTest {
    fn failure(&self, purpose: &str) -> Option<Failure> {
        let FailedTest {
            protocol,
            address,
            error,
        } = self;
        let message = format!(
            "cannot reach the {purpose} port {address} over {protocol} from its own machine: \
             {error}"
        );
        Some(Failure::new(cause_of(error)?, &message))
    }
}

fn test(port: Port) -> Result<(), FailedTest> {
    let (Port::Tcp(listening) | Port::Dns(listening)) = port;
    let result = test_at(port, local_address_of(listening));
    let is_refused = |failed: &FailedTest| failed.error.kind() == ErrorKind::ConnectionRefused;
    match ipv6_fallback_of(listening) {
        Some(fallback) if result.as_ref().is_err_and(is_refused) => test_at(port, fallback),
        _ => result,
    }
}

fn test_at(port: Port, address: SocketAddr) -> Result<(), FailedTest> {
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
        // Only Linux can test a TCP port without connecting to it.
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(()),
        result => result.map_err(failed_over("TCP")),
    }
}

/// Returns the address at which a program on this machine reaches a listener.
pub fn local_address_of(mut listening: SocketAddr) -> SocketAddr {
    // A listener on `::` usually serves IPv4 too, which most clients use.
    if listening.ip().is_unspecified() {
        listening.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    listening
}

/// Returns the address to try if [`local_address_of`] is refused, because a listener on `::` may
/// serve only IPv6. Other listeners have no second address.
pub fn ipv6_fallback_of(listening: SocketAddr) -> Option<SocketAddr> {
    let is_ipv6_wildcard = listening.ip() == Ipv6Addr::UNSPECIFIED;
    is_ipv6_wildcard.then(|| (Ipv6Addr::LOCALHOST, listening.port()).into())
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

/// Returns `None` if the error says nothing about the port, as when the address has been removed.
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
    fn a_wildcard_port_that_serves_only_ipv6_passes() {
        let wildcard = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
        let listener = tribune_os::net::sockets::listen_in_one_family(wildcard).unwrap();
        assert!(test(Port::Tcp(listener.local_addr().unwrap())).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn an_untracked_test_holds_its_last_failure() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut test = PortTest::start_untracked(Port::Dns(silent.local_addr().unwrap()), "DNS");
        assert_eq!(test.failure(), None);
        test.last_failure.changed().await.unwrap();
        assert_eq!(test.failure().unwrap().cause, Cause::PortBlocked);
    }

    #[tokio::test(start_paused = true)]
    async fn a_test_waits_while_too_many_others_run() {
        let count = u32::try_from(TESTS_AT_ONCE_MAX).unwrap();
        let others = TEST_PERMITS.acquire_many(count).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut test = PortTest::start_untracked(Port::Tcp(listener.local_addr().unwrap()), "HTTP");
        let waited = tokio::time::timeout(TEST_PAUSE * 10, test.last_failure.changed()).await;
        assert!(waited.is_err());

        drop(others);
        test.last_failure.changed().await.unwrap();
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
