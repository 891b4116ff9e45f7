//! What a client has shown in its handshake, and what follows for each of its requests. One
//! connection can carry requests for many hosts, and outlasts changes of the routes.

use std::sync::Arc;

use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue};
use rustls::ServerConnection;
use tribune_balancer::matcher::host;
use tribune_balancer::proxy::Refusal;
use tribune_base::clock::now_s;
use tribune_pki::ClientVerifier;
use tribune_routes::model::{Connection, Route};
use tribune_routes::table::Table;

use super::clients::{self, ClientCertificate};
use crate::shared::Routing;

pub(crate) struct Handshake {
    /// Empty if it has named none.
    server_name: String,
    was_asked: bool,
    certificate: Option<ClientCertificate>,
}

impl Handshake {
    /// `cas` is none if the client was not asked for a certificate.
    pub(super) fn of(tls: &ServerConnection, cas: Option<&Arc<ClientVerifier>>) -> Handshake {
        let shown = tls.peer_certificates().zip(cas);
        Handshake {
            server_name: tls.server_name().unwrap_or_default().to_owned(),
            was_asked: cas.is_some(),
            certificate: shown.and_then(|(chain, cas)| ClientCertificate::new(chain, cas)),
        }
    }

    /// A browser reuses a connection for all names in its certificate. `wanted` is the connection
    /// that it would have opened for a request.
    ///
    /// # Errors
    /// If a TCP route would have taken that one.
    pub fn check_host(&self, table: &Table, wanted: Connection<'_>) -> Result<(), Refusal> {
        let name = host::name(wanted.server_name.unwrap_or_default());
        let is_other = !self.server_name.is_empty()
            && !host::name(&self.server_name).eq_ignore_ascii_case(name);
        if is_other
            && table
                .lookup_tcp(Connection {
                    server_name: Some(name),
                    ..wanted
                })
                .is_some()
        {
            Err(misdirected())
        } else {
            Ok(())
        }
    }

    /// The subject of its certificate, if that is still accepted.
    pub(super) fn subject(&self, routing: &Routing) -> Option<&HeaderValue> {
        let certificate = self.certificate.as_ref()?;
        let (cas, _) = routing.tls.as_ref()?.asking.as_ref()?;
        certificate.subject(cas, now_s())
    }
}

/// Tells the instance whose certificate the client has. `handshake` is None without TLS.
///
/// # Errors
/// If the route or the settings need a certificate, and the client has no valid one.
pub(crate) fn check_client(
    handshake: Option<&Handshake>,
    routing: &Routing,
    route: &Route,
    headers: &mut HeaderMap,
) -> Result<(), Refusal> {
    let subject = handshake.and_then(|handshake| handshake.subject(routing));
    clients::set_subject(headers, subject);
    if subject.is_some() || !needs_certificate(routing, route) {
        return Ok(());
    }
    match handshake {
        // The handshake of a new connection will ask.
        Some(made) if !made.was_asked && !made.server_name.is_empty() => Err(misdirected()),
        _ => Err(Refusal::new(
            StatusCode::FORBIDDEN,
            "this route needs a client certificate",
        )),
    }
}

pub(super) fn needs_certificate(routing: &Routing, route: &Route) -> bool {
    route.tls.needs_client_certificate || routing.config.settings.tls.requires_client_certificate
}

/// Source: RFC 9110, section 15.5.20.
fn misdirected() -> Refusal {
    Refusal::new(
        StatusCode::MISDIRECTED_REQUEST,
        "this host needs a new connection",
    )
}
