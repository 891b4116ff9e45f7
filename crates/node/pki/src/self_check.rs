//! Tries the certificate of an agent against its own CA, without a network.

use rustls::pki_types::UnixTime;
use rustls::{ClientConnection, Connection, Error, ServerConnection};

use super::{PortTls, TlsFault};
use crate::server_port::verify_chain;

/// TLS 1.2 needs four flights.
const FLIGHTS_MAX: usize = 6;

/// Why agents with the same settings would refuse this one; none if they would not.
pub fn trial(tls: &PortTls, is_server: bool) -> Option<String> {
    let own = tls
        .settings
        .own
        .0
        .borrow()
        .clone()
        .filter(|_| !tls.settings.roots.is_empty())?;
    let name = &tls.settings.server_name;
    if !is_server {
        return Some(
            verify_chain(&own.cert, &tls.settings.roots, UnixTime::now())
                .err()?
                .explain("this agent", name),
        );
    }
    let Err(error) = handshake(tls) else {
        return tls.own_fault();
    };
    Some(
        TlsFault::of(&error)
            .map_or_else(|| error.to_string(), |it| it.explain("this server", name)),
    )
}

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
