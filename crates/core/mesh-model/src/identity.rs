//! Parses and formats the SPIFFE id that identifies a service in its certificate:
//! `spiffe://TRUST_DOMAIN/ns/default/dc/DATACENTER/svc/SERVICE`.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The characters that are percent-encoded in a service's name: all but letters, digits and `-._~`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceIdentity {
    pub trust_domain: String,
    pub datacenter: String,
    pub service: String,
}

impl ServiceIdentity {
    /// Parses the SPIFFE id of a service. Returns `None` for any other URI, such as an agent's.
    pub fn parse(uri: &str) -> Option<ServiceIdentity> {
        // A valid id has seven parts. An eighth takes all the rest, and makes the pattern fail.
        let parts: Vec<_> = uri.strip_prefix("spiffe://")?.splitn(8, '/').collect();
        let [domain, "ns", _namespace, "dc", datacenter, "svc", service] = *parts.as_slice() else {
            return None;
        };
        let service = percent_decode_str(service)
            .decode_utf8()
            .ok()
            .filter(|name| !name.is_empty())?;
        Some(ServiceIdentity {
            trust_domain: domain.to_lowercase(),
            datacenter: datacenter.to_owned(),
            service: service.into(),
        })
    }
}

impl fmt::Display for ServiceIdentity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ServiceIdentity {
            trust_domain,
            datacenter,
            service,
        } = self;
        let service = escaped_service(service);
        write!(
            out,
            "spiffe://{trust_domain}/ns/default/dc/{datacenter}/svc/{service}"
        )
    }
}

/// Percent-encodes the name of a service for use as the last segment of its SPIFFE id.
pub fn escaped_service(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}
