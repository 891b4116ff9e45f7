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
    /// In the order of the settings.
    all: Vec<Arc<Certificate>>,
    /// Each list has the best certificate first.
    by_name: HashMap<String, Vec<Arc<Certificate>>>,
    /// The same for wildcards, without their `*.`.
    by_parent: HashMap<String, Vec<Arc<Certificate>>>,
}

/// What a certificate must fit, besides a name.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    /// The signatures that the client can verify.
    pub schemes: &'a [SignatureScheme],
    pub now_s: i64,
}

impl Index {
    pub fn new(all: Vec<Arc<Certificate>>) -> Index {
        let mut ranked = all.clone();
        // A signature with RSA costs about thirty times as much as one with a curve.
        ranked.order_by_key(|certificate| {
            let is_rsa = certificate.key.key.algorithm() == SignatureAlgorithm::RSA;
            (
                is_rsa,
                Reverse((certificate.info.not_before_s, certificate.info.not_after_s)),
            )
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

    /// Certificates with the whole name come first, and then wildcards for its first label.
    pub fn covering(&self, name: &str) -> impl Iterator<Item = &Arc<Certificate>> + use<'_> {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let wildcards = name
            .split_once('.')
            .and_then(|(_, parent)| self.by_parent.get(parent));
        [self.by_name.get(&name), wildcards]
            .into_iter()
            .flatten()
            .flatten()
    }

    pub fn valid(&self, name: &str, wanted: Wanted<'_>) -> Option<Arc<CertifiedKey>> {
        let found = self
            .covering(name)
            .find(|certificate| wanted.accepts(certificate));
        found.map(|certificate| certificate.key.clone())
    }

    /// The first one that fits, or else the very first.
    pub fn fallback(&self, wanted: Wanted<'_>) -> Option<Arc<CertifiedKey>> {
        let fitting = self
            .all
            .iter()
            .find(|certificate| wanted.accepts(certificate));
        fitting
            .or(self.all.first())
            .map(|certificate| certificate.key.clone())
    }
}

impl Wanted<'_> {
    fn accepts(self, certificate: &Certificate) -> bool {
        certificate.is_valid_at(self.now_s)
            && certificate.key.key.choose_scheme(self.schemes).is_some()
    }
}
