//! What a balancer's connections need: the certificates, and the answers to challenges.
//!
//! Invariant: a read takes no lock, and never waits for the cluster or the CA.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tribune_cert_store::{CertificateStore, Issuer};
use tribune_pki::CertificateInfo;

use crate::records::CertificateSecret;

/// It lasts as long as its balancer, also across reloads.
pub struct Store {
    files: Weak<CertificateStore>,
    pub(crate) certificates: ArcSwap<ByName>,
    pub(crate) answers: ArcSwap<Answers>,
}

pub(crate) type ByName = HashMap<String, Arc<CertifiedKey>>;

#[derive(Default)]
pub(crate) struct Answers {
    pub by_token: HashMap<String, String>,
    pub by_name: ByName,
}

impl Store {
    /// Makes the issuer of a balancer's certificates. Call it once for each.
    pub fn attach(certificates: &Arc<CertificateStore>) -> Arc<Store> {
        let store = Arc::new(Store {
            files: Arc::downgrade(certificates),
            certificates: ArcSwap::default(),
            answers: ArcSwap::default(),
        });
        certificates.set_issuer(store.clone());
        store
    }

    /// The body for `/.well-known/acme-challenge/TOKEN`, while that challenge is open.
    pub fn http_answer(&self, token: &str) -> Option<String> {
        self.answers.load().by_token.get(token).cloned()
    }

    pub(crate) fn has_file_for(&self, name: &str) -> bool {
        self.files.upgrade().is_some_and(|files| files.has_file_for(name))
    }

    pub(crate) fn change_certificates(&self, change: &dyn Fn(&mut ByName)) {
        self.certificates.rcu(|old| {
            let mut new = ByName::clone(old);
            change(&mut new);
            new
        });
    }
}

impl Issuer for Store {
    fn certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>> {
        self.certificates.load().get(&*plain_name(server_name)).cloned()
    }

    fn challenge_certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>> {
        self.answers.load().by_name.get(&*plain_name(server_name)).cloned()
    }
}

/// A chain whose first certificate belongs to its key.
pub(crate) struct Certificate {
    pub key: Arc<CertifiedKey>,
    pub info: CertificateInfo,
}

impl Certificate {
    pub fn parse(secret: &CertificateSecret) -> Option<Certificate> {
        let chain = CertificateDer::pem_slice_iter(secret.chain.as_bytes());
        let chain = chain.collect::<Result<Vec<_>, _>>().ok()?;
        let info = CertificateInfo::parse(chain.first()?)?;
        let key = PrivateKeyDer::from_pem_slice(secret.key.as_bytes()).ok()?;
        let key = Arc::new(tribune_client::tls::certified(&(chain, key)).ok()?);
        Some(Certificate { key, info })
    }
}

fn plain_name(name: &str) -> Cow<'_, str> {
    let name = name.trim_end_matches('.');
    match name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => name.to_ascii_lowercase().into(),
        false => name.into(),
    }
}
