//! Tries the certificate of an agent against its own CA, without a network.

use rustls::pki_types::UnixTime;
use rustls::{ClientConnection, Connection, Error, ServerConnection};

use super::{PortTls, TlsFault};
use crate::server_port::verify_chain;

/// The most flights of messages in a trial handshake. TLS 1.2 needs four.
const FLIGHTS_MAX: usize = 6;

/// Explains why agents with the same TLS settings would refuse this agent. Returns `None` if they
/// would accept it, or if there is no certificate or no CA to test.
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
    let mut from = Connection::from(ClientConnection::new(
        tls.connector.clone(),
        tls.name.clone(),
    )?);
    let mut to = Connection::from(ServerConnection::new(tls.acceptor.clone())?);
    for _ in 0..FLIGHTS_MAX {
        let mut flight = Vec::new();
        while from.write_tls(&mut flight).is_ok_and(|bytes| bytes > 0) {}
        let mut rest = flight.as_slice();
        while !rest.is_empty() && to.read_tls(&mut rest).is_ok_and(|bytes| bytes > 0) {
            to.process_new_packets()?;
        }
        std::mem::swap(&mut from, &mut to);
    }
    if from.is_handshaking() || to.is_handshaking() {
        Err(Error::HandshakeNotComplete)
    } else {
        Ok(())
    }
}
