//! Chooses among certificates by a server name. It has no clock and reads no file.
//!
//! Source: RFC 9525, section 6.3, for wildcards.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use rustls::sign::CertifiedKey;
use rustls::{SignatureAlgorithm, SignatureScheme};
use tribune_ordering::Order as _;

use crate::certificate::Certificate;

#[derive(Default)]
pub(crate) struct Index {
    /// All certificates, in the order in which they are configured.
    all: Vec<Arc<Certificate>>,
    /// The certificates for each exact host name, with the preferred one first.
    by_name: HashMap<String, Vec<Arc<Certificate>>>,
    /// The wildcard certificates by the domain after their `*.`, with the preferred one first.
    by_parent: HashMap<String, Vec<Arc<Certificate>>>,
}

/// The conditions that a certificate must meet for a handshake, besides covering the server name.
#[derive(Clone, Copy)]
pub(crate) struct Requirements<'a> {
    /// The signatures that the client can verify.
    pub schemes: &'a [SignatureScheme],
    /// The time at which the certificate must be valid, in seconds since 1970.
    pub now_s: i64,
}

impl Index {
    pub fn new(all: Vec<Arc<Certificate>>) -> Index {
        let mut ranked = all.clone();
        // Prefer elliptic-curve keys, because an RSA signature costs about thirty times as much.
        // Among keys of the same type, prefer the newest certificate.
        ranked.order_by_key(|certificate| {
            let is_rsa = certificate.key.key.algorithm() == SignatureAlgorithm::RSA;
            let validity = (certificate.info.not_before_s, certificate.info.not_after_s);
            (is_rsa, Reverse(validity))
        });
        let mut index = Index {
            all,
            ..Index::default()
        };
        for certificate in ranked {
            for name in &certificate.names {
                let list = match name.strip_prefix("*.") {
                    Some(parent) => index.by_parent.entry(parent.to_owned()),
                    None => index.by_name.entry(name.clone()),
                };
                list.or_default().push(certificate.clone());
            }
        }
        index
    }

    /// Returns the certificates that cover a name: first exact matches, and then wildcards.
    pub fn covering(&self, name: &str) -> impl Iterator<Item = &Arc<Certificate>> + use<'_> {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let wildcards = name
            .split_once('.')
            .and_then(|(_, parent)| self.by_parent.get(parent));
        let exact = self.by_name.get(&name);
        exact.into_iter().chain(wildcards).flatten()
    }

    /// Returns the preferred certificate among those that cover `name` and meet the requirements.
    pub fn valid(&self, name: &str, requirements: Requirements<'_>) -> Option<Arc<CertifiedKey>> {
        let found = self
            .covering(name)
            .find(|certificate| requirements.accepts(certificate));
        found.map(|certificate| certificate.key.clone())
    }

    /// Returns the default certificate: the first that is valid and that the client can verify, or
    /// else the very first.
    pub fn fallback(&self, requirements: Requirements<'_>) -> Option<Arc<CertifiedKey>> {
        let fitting = self
            .all
            .iter()
            .find(|certificate| requirements.accepts(certificate));
        fitting
            .or(self.all.first())
            .map(|certificate| certificate.key.clone())
    }
}

impl Requirements<'_> {
    fn accepts(self, certificate: &Certificate) -> bool {
        let signing_key = &certificate.key.key;
        certificate.is_valid_at(self.now_s) && signing_key.choose_scheme(self.schemes).is_some()
    }
}
