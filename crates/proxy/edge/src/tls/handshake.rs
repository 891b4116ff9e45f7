//! Remembers what a client has presented in its TLS handshake, and checks each request against it.
//! One connection can carry requests for many hosts, and outlasts changes of the routes.

use std::sync::Arc;

use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue};
use rustls::{ProtocolVersion, ServerConnection};
use tribune_balancer::matcher::host;
use tribune_balancer::proxy::Refusal;
use tribune_base::clock::now_s;
use tribune_pki::ClientVerifier;
use tribune_routes::model::{Connection, Route};
use tribune_routes::table::Table;

use super::clients::{self, ClientCertificate};
use crate::shared::Routing;

pub(crate) struct Handshake {
    /// The server name (SNI) that the client has sent, or an empty string if it has sent none.
    server_name: String,
    /// True if the handshake has asked the client for a certificate.
    was_certificate_requested: bool,
    certificate: Option<ClientCertificate>,
    is_tls13: bool,
}

impl Handshake {
    /// Records a handshake. `client_cas` is `None` if the client was not asked for a certificate.
    pub(crate) fn of(
        tls: &ServerConnection,
        client_cas: Option<&Arc<ClientVerifier>>,
    ) -> Handshake {
        let certificate = match (tls.peer_certificates(), client_cas) {
            (Some(chain), Some(client_cas)) => ClientCertificate::new(chain, client_cas),
            _ => None,
        };
        Handshake {
            server_name: tls.server_name().unwrap_or_default().to_owned(),
            was_certificate_requested: client_cas.is_some(),
            certificate,
            is_tls13: tls.protocol_version() == Some(ProtocolVersion::TLSv1_3),
        }
    }

    /// True if the route demands a newer version of TLS than this connection has.
    pub fn is_too_old_for(&self, route: &Route) -> bool {
        route.tls.needs_tls13 && !self.is_tls13
    }

    /// Checks that a request may use this TLS connection, even if the request's host differs from
    /// the server name in the handshake. The two can differ because a browser reuses one connection
    /// for all names in the server's certificate.
    ///
    /// `wanted` describes the connection that the client would have opened for the request's host,
    /// if it had not reused this one.
    ///
    /// # Errors
    /// Fails with status 421 if a connection for the request's host would match a TCP route. The
    /// browser then opens a new connection, and reaches that route.
    pub fn check_host(&self, table: &Table, wanted: Connection<'_>) -> Result<(), Refusal> {
        let request_host = host::name(wanted.server_name.unwrap_or_default());
        // Do not ask a client that sent no server name to reconnect. It would send none on a new
        // connection either, and so would end up here again.
        let is_other_host = !self.server_name.is_empty()
            && !host::name(&self.server_name).eq_ignore_ascii_case(request_host);
        if !is_other_host {
            return Ok(());
        }
        let connection = Connection {
            server_name: Some(request_host),
            ..wanted
        };
        let has_tcp_route = table.lookup_tcp(connection).is_some();
        if has_tcp_route {
            Err(misdirected())
        } else {
            Ok(())
        }
    }

    /// Returns the subject of the client's certificate. Returns `None` if there is no certificate,
    /// or if it has expired or a reload has removed its CA since the handshake.
    pub(crate) fn subject(&self, routing: &Routing) -> Option<&HeaderValue> {
        let certificate = self.certificate.as_ref()?;
        let (client_cas, _configs) = routing.tls.as_ref()?.with_client_auth.as_ref()?;
        certificate.subject(client_cas, now_s())
    }
}

/// Checks the client certificate for a request, and passes its subject to the instance in a header.
/// `handshake` is `None` if the connection does not use TLS.
///
/// # Errors
/// Fails if the route or the settings require a certificate, and the client has no valid one. Also
/// fails if the route demands a newer version of TLS.
pub(crate) fn check_client(
    handshake: Option<&Handshake>,
    routing: &Routing,
    route: &Route,
    headers: &mut HeaderMap,
) -> Result<(), Refusal> {
    if handshake.is_some_and(|handshake| handshake.is_too_old_for(route)) {
        return Err(Refusal::new(
            StatusCode::FORBIDDEN,
            "this route needs TLS 1.3",
        ));
    }
    let subject = handshake.and_then(|handshake| handshake.subject(routing));
    clients::set_subject(headers, subject);
    if subject.is_some() || !needs_certificate(routing, route) {
        return Ok(());
    }
    match handshake {
        // The route needs a client certificate, but this connection's TLS handshake did not ask for
        // one, for example because it was made for another host. Status 421 makes the client open a
        // new connection for the right host, whose handshake will ask. That does not help a client
        // that sends no server name in its handshakes, so such a client gets a 403.
        Some(handshake)
            if !handshake.was_certificate_requested && !handshake.server_name.is_empty() =>
        {
            Err(misdirected())
        }
        _ => Err(Refusal::new(
            StatusCode::FORBIDDEN,
            "this route needs a client certificate",
        )),
    }
}

pub(crate) fn needs_certificate(routing: &Routing, route: &Route) -> bool {
    route.tls.needs_client_certificate || routing.config.settings.tls.requires_client_certificate
}

/// Returns the refusal that tells a client to repeat its request on a new connection.
///
/// Source: RFC 9110, section 15.5.20.
fn misdirected() -> Refusal {
    Refusal::new(
        StatusCode::MISDIRECTED_REQUEST,
        "this host needs a new connection",
    )
}
