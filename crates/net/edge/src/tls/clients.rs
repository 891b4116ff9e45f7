//! Client certificates: the handshake verifies one, and each request checks that it still counts.
//!
//! Invariant: an instance gets the header with the subject only from the balancer.

use std::cell::RefCell;
use std::sync::Arc;

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use tribune_balancer::proxy::is_spelling_of;
use tribune_pki::ClientVerifier;

use super::subject;

const SUBJECT: &str = "x-client-subject";

/// What a client has shown in its handshake.
pub(super) struct ClientCertificate {
    chain: Vec<CertificateDer<'static>>,
    subject: HeaderValue,
    not_after_s: i64,
    /// The CAs that were last asked about it, and whether they accepted it.
    verdict: RefCell<(Arc<ClientVerifier>, bool)>,
}

impl ClientCertificate {
    /// `cas` have verified the chain, in this handshake or in the one that it resumes.
    pub fn new(chain: &[CertificateDer<'static>], cas: &Arc<ClientVerifier>) -> Option<Self> {
        let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        Some(ClientCertificate {
            chain: chain.to_vec(),
            subject: subject::text(leaf.subject()).try_into().ok()?,
            not_after_s: leaf.validity().not_after.timestamp(),
            verdict: RefCell::new((cas.clone(), true)),
        })
    }

    /// None once it has expired, or a reload has removed its CA.
    pub fn subject(&self, cas: &Arc<ClientVerifier>, now_s: i64) -> Option<&HeaderValue> {
        let mut verdict = self.verdict.borrow_mut();
        if !Arc::ptr_eq(&verdict.0, cas) {
            let (leaf, others) = self.chain.split_first()?;
            *verdict = (
                cas.clone(),
                cas.verify_client_cert(leaf, others, UnixTime::now())
                    .is_ok(),
            );
        }
        (verdict.1 && now_s <= self.not_after_s).then_some(&self.subject)
    }
}

/// Replaces what the client has said about itself, in any spelling.
pub(super) fn set_subject(headers: &mut HeaderMap, subject: Option<&HeaderValue>) {
    let is_subject = |name: &&HeaderName| is_spelling_of(name.as_str(), SUBJECT);
    if headers.keys().any(|name| is_subject(&name)) {
        for name in headers
            .keys()
            .filter(is_subject)
            .cloned()
            .collect::<Vec<_>>()
        {
            headers.remove(name);
        }
    }
    if let Some(subject) = subject {
        headers.insert(HeaderName::from_static(SUBJECT), subject.clone());
    }
}
