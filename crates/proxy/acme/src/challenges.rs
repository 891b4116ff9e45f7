//! Answers the challenges of all balancers' orders, since the CA may reach any of them.

use std::sync::Arc;

use rcgen::{CertificateParams, CustomExtension, KeyPair};
use ring::digest::{SHA256, digest};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::sign::CertifiedKey;

use crate::records::{ChallengeKind, OpenChallenge, Presence};
use crate::snapshot::Snapshot;
use crate::store::{Answers, Store};

/// Keeps the store's challenge responses in step with the challenges that are open in the cluster.
pub(crate) struct Responder {
    store: Arc<Store>,
    /// The challenges that are being answered, each with the host name that it validates.
    open: Vec<(String, OpenChallenge)>,
}

impl Responder {
    pub fn new(store: Arc<Store>) -> Responder {
        Responder {
            store,
            open: Vec::new(),
        }
    }

    /// Makes this balancer answer exactly the ACME challenges that are open in `snapshot`, the
    /// state that all balancers share. Returns their tokens, which this balancer publishes to tell
    /// the others that it can answer them.
    pub fn follow(&mut self, snapshot: &Snapshot) -> Presence {
        let locks = snapshot.orders.iter();
        let open: Vec<_> = locks
            .filter_map(|(name, lock)| Some((name.clone(), lock.challenge.clone()?)))
            .collect();
        if open != self.open {
            self.store.answers.store(Arc::new(answers(&open)));
            self.open = open;
        }
        Presence {
            tokens: self
                .open
                .iter()
                .map(|(_, challenge)| challenge.token.clone())
                .collect(),
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.follow(&Snapshot::default());
    }
}

fn answers(open: &[(String, OpenChallenge)]) -> Answers {
    let mut answers = Answers::default();
    for (name, challenge) in open.iter().cloned() {
        match challenge.kind {
            ChallengeKind::Http01 => {
                answers.by_token.insert(challenge.token, challenge.answer);
            }
            ChallengeKind::TlsAlpn01 => {
                if let Some(key) = certificate(&name, &challenge.answer) {
                    answers.by_name.insert(name, key);
                }
            }
        }
    }
    answers
}

/// Creates the self-signed certificate that answers a TLS-ALPN-01 challenge. The CA accepts any
/// key pair, so each balancer generates its own. Source: RFC 8737, section 3.
fn certificate(name: &str, answer: &str) -> Option<Arc<CertifiedKey>> {
    let mut params = CertificateParams::new([name.to_owned()]).ok()?;
    let hash = digest(&SHA256, answer.as_bytes());
    params
        .custom_extensions
        .push(CustomExtension::new_acme_identifier(hash.as_ref()));
    let key = KeyPair::generate().ok()?;
    let certificate = params.self_signed(&key).ok()?;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let key = tribune_client::tls::provider()
        .key_provider
        .load_private_key(key)
        .ok()?;
    Some(Arc::new(CertifiedKey::new(
        vec![certificate.der().clone()],
        key,
    )))
}
