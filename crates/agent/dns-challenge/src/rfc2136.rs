//! Adds and removes TXT values with dynamic updates, which BIND, Knot and PowerDNS accept.
//!
//! Source: RFC 2136, sections 2.5.1 and 2.5.4. Adding a value that exists, or deleting one that
//! does not, succeeds without a change.

use std::io;
use std::net::SocketAddr;

use tokio::net::lookup_host;
use tribune_base::clock::now_s;
use tribune_cloud::TxtChange;
use tribune_routes::settings::Rfc2136Settings;

use crate::error::DnsError;
use crate::exchange;
use crate::message::{self, Code, Response};
use crate::resolver::Resolver;
use crate::tsig::SignedRequest;
use crate::tsig_key::TsigKey;

/// Limits the addresses of the server that are tried.
const ADDRESSES_MAX: usize = 4;
/// The errors in a TSIG record. Source: RFC 8945, section 3.
const BAD_SIGNATURE: u16 = 16;
const BAD_KEY: u16 = 17;
const BAD_TIME: u16 = 18;

/// Sends the change to the first address of the configured server that answers.
pub(crate) async fn update(
    settings: &Rfc2136Settings,
    change: TxtChange<'_>,
) -> Result<(), DnsError> {
    let key = TsigKey::read(settings)?;
    let unknown_server = |cause| DnsError::UnknownServer {
        server: settings.server.clone(),
        cause,
    };
    let addresses = lookup_host(&settings.server)
        .await
        .map_err(unknown_server)?;
    let mut last_error = unknown_server(io::ErrorKind::NotFound.into());
    for server in addresses.take(ADDRESSES_MAX) {
        match update_at(server, settings.zone.as_deref(), &key, change).await {
            Err(error @ DnsError::NoAnswer { .. }) => last_error = error,
            outcome => return outcome,
        }
    }
    Err(last_error)
}

async fn update_at(
    server: SocketAddr,
    zone: Option<&str>,
    key: &TsigKey,
    change: TxtChange<'_>,
) -> Result<(), DnsError> {
    let zone = match zone {
        Some(zone) => zone.to_owned(),
        None => served_zone(server, change.name).await?,
    };
    let unsigned = message::update(exchange::new_id(), &zone, change)?;
    let request = SignedRequest::new(unsigned, key, now_s());
    let response = exchange::send(server, &request.message).await?;
    if response.code != Code::NO_ERROR {
        return Err(DnsError::UpdateRefused {
            server,
            zone,
            reason: refusal_reason(&response),
        });
    }
    match &response.signature {
        Some(signature) if request.is_answered_by(signature) => Ok(()),
        _ => Err(DnsError::UnsignedResponse(server)),
    }
}

/// Asks `server` which of its zones contains `name`.
async fn served_zone(server: SocketAddr, name: &str) -> Result<String, DnsError> {
    match Resolver::new(&[server])?.zone(name).await {
        // These errors advise setting `resolvers`, which has no effect on an update.
        Err(DnsError::NoZone(_) | DnsError::Lookup { .. }) => Err(DnsError::ZoneNotServed {
            server,
            name: name.to_owned(),
        }),
        outcome => outcome,
    }
}

fn refusal_reason(response: &Response) -> &'static str {
    let signature_error = response.signature.as_ref().map(|signature| signature.error);
    match (signature_error, response.code) {
        (Some(BAD_SIGNATURE), _) => "the secret of the TSIG key is wrong (BADSIG)",
        (Some(BAD_KEY), _) => "it knows no TSIG key with this name and algorithm (BADKEY)",
        (Some(BAD_TIME), _) => "the clocks differ by more than five minutes (BADTIME)",
        (_, Code::REFUSED) => "its policy does not let the key change this record (REFUSED)",
        (_, Code::NOT_AUTHORITATIVE) => "it is not the primary server of the zone (NOTAUTH)",
        (_, Code::NOT_IN_ZONE) => "the record is not in that zone: correct dns.zone (NOTZONE)",
        (_, code) => code.name(),
    }
}

#[cfg(test)]
mod tests {
    use tribune_cloud::TxtAction;

    use super::*;
    use crate::mock_server::MockServer;
    use crate::tsig_key::tests::settings;

    async fn failure_at(zone_lines: &[&str]) -> DnsError {
        let server = MockServer::start(zone_lines).await;
        let key = TsigKey::parse("c2VjcmV0", &settings(Some("acme"))).unwrap();
        let change = TxtChange {
            action: TxtAction::Add,
            name: "c.a.test",
            value: "ours",
        };
        let outcome = update_at(server.address, None, &key, change).await;
        outcome.unwrap_err()
    }

    #[tokio::test]
    async fn a_success_without_a_signature_is_not_believed() {
        let error = failure_at(&["a.test SOA"]).await;
        assert!(matches!(error, DnsError::UnsignedResponse(_)));
        assert!(error.to_string().contains("set server to"), "{error}");
    }

    #[tokio::test]
    async fn a_server_without_the_zone_is_blamed_instead_of_the_resolvers() {
        let refusing: &[&str] = &[];
        for zone_lines in [&["b.test SOA"], refusing] {
            let message = failure_at(zone_lines).await.to_string();
            let expected = "which zone contains c.a.test: set server";
            assert!(message.contains(expected), "{message}");
        }
    }
}
