//! Tries the certificate of an agent against its own CA, without a network.

use rustls::pki_types::UnixTime;
use rustls::{ClientConnection, Connection, Error, ServerConnection};

use super::{PortTls, TlsFault};
use crate::server_port::verify_chain;

/// The most flights in a trial handshake. A flight is all the messages that one side sends before
/// it waits for the other. TLS 1.2 needs four.
const FLIGHTS_MAX: usize = 6;

/// Tests this agent's certificate against the agent's own CA, without using the network. If the
/// test fails, other agents that verify certificates against the same CA would refuse it too, and
/// the result explains why. Returns `None` if the test passes, or if there is no certificate or no
/// CA to test.
pub fn trial(tls: &PortTls, is_server: bool) -> Option<String> {
    let certificate = tls.settings.own.0.borrow().clone()?;
    if tls.settings.roots.is_empty() {
        return None;
    }

    let name = &tls.settings.server_name;
    if !is_server {
        let fault = verify_chain(&certificate.cert, &tls.settings.roots, UnixTime::now()).err()?;
        return Some(fault.explain("this agent", name));
    }
    // Test a server's certificate in two ways. First, run an in-memory TLS handshake with the
    // server's own configuration on both ends. Then check that other servers would accept the
    // certificate as a server's.
    let Err(error) = handshake(tls) else {
        return tls.own_fault();
    };
    match TlsFault::of(&error) {
        Some(fault) => Some(fault.explain("this server", name)),
        None => Some(error.to_string()),
    }
}

/// Runs a handshake in memory between this agent's client and server configurations.
fn handshake(tls: &PortTls) -> Result<(), Error> {
    let mut sender = Connection::from(ClientConnection::new(
        tls.connector.clone(),
        tls.name.clone(),
    )?);
    let mut receiver = Connection::from(ServerConnection::new(tls.acceptor.clone())?);
    for _ in 0..FLIGHTS_MAX {
        let mut flight = Vec::new();
        while sender.write_tls(&mut flight).is_ok_and(|bytes| bytes > 0) {}
        let mut unread = flight.as_slice();
        while !unread.is_empty() && receiver.read_tls(&mut unread).is_ok_and(|bytes| bytes > 0) {
            receiver.process_new_packets()?;
        }
        // The client and the server take turns.
        std::mem::swap(&mut sender, &mut receiver);
    }
    if sender.is_handshaking() || receiver.is_handshaking() {
        Err(Error::HandshakeNotComplete)
    } else {
        Ok(())
    }
}
