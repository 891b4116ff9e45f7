//! Client certificates. The handshake verifies one, and each request checks that it is still valid.
//!
//! Invariant: only the balancer can set the `X-Client-Subject` header that an instance receives.

use std::cell::RefCell;
use std::sync::Arc;

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use tribune_balancer::proxy::is_spelling_of;
use tribune_pki::ClientVerifier;

use super::subject;

const SUBJECT_HEADER: &str = "x-client-subject";

/// The certificate chain that a client has presented in its handshake.
pub(super) struct ClientCertificate {
    chain: Vec<CertificateDer<'static>>,
    subject: HeaderValue,
    /// When the certificate expires, in seconds since 1970.
    not_after_s: i64,
    verdict: RefCell<Verdict>,
}

/// The cached result of verifying a client's certificate chain. The result holds until the CAs are
/// replaced.
struct Verdict {
    /// The certificate authorities against which the chain was verified.
    cas: Arc<ClientVerifier>,
    is_accepted: bool,
}

impl ClientCertificate {
    /// Wraps a chain that `cas` have already verified, either in this handshake or in the one whose
    /// session it resumes.
    pub fn new(chain: &[CertificateDer<'static>], cas: &Arc<ClientVerifier>) -> Option<Self> {
        let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        Some(ClientCertificate {
            chain: chain.to_vec(),
            subject: subject::text(leaf.subject()).into_bytes().try_into().ok()?,
            not_after_s: leaf.validity().not_after.timestamp(),
            verdict: RefCell::new(Verdict {
                cas: cas.clone(),
                is_accepted: true,
            }),
        })
    }

    /// Returns the certificate's subject, or `None` if the certificate has expired or a reload has
    /// removed its CA.
    pub fn subject(&self, cas: &Arc<ClientVerifier>, now_s: i64) -> Option<&HeaderValue> {
        let mut verdict = self.verdict.borrow_mut();
        let have_cas_changed = !Arc::ptr_eq(&verdict.cas, cas);
        if have_cas_changed {
            let (leaf, intermediates) = self.chain.split_first()?;
            *verdict = Verdict {
                cas: cas.clone(),
                is_accepted: cas
                    .verify_client_cert(leaf, intermediates, UnixTime::now())
                    .is_ok(),
            };
        }
        let is_valid = verdict.is_accepted && now_s <= self.not_after_s;
        if is_valid { Some(&self.subject) } else { None }
    }
}

/// Removes every spelling of `X-Client-Subject` that the client has sent, and sets the header to
/// the verified subject if there is one.
pub(super) fn set_subject(headers: &mut HeaderMap, subject: Option<&HeaderValue>) {
    let is_subject = |name: &&HeaderName| is_spelling_of(name.as_str(), SUBJECT_HEADER);
    if headers.keys().any(|name| is_subject(&name)) {
        let forged: Vec<_> = headers.keys().filter(is_subject).cloned().collect();
        for name in forged {
            headers.remove(name);
        }
    }
    if let Some(subject) = subject {
        headers.insert(HeaderName::from_static(SUBJECT_HEADER), subject.clone());
    }
}
