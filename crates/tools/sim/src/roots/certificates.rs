//! Certificates without cryptography, and a proxy's path validation.

use std::sync::Arc;

use tribune_mesh_ca_rotation::{CertificateFacts, CertificateReader};
use tribune_state::mesh_ca::{BACKDATING_S, CaRoot, PublicCaRoot};
use tribune_state::{Index, Secret};

/// No certificate of a CA gets old in a world, even by a clock that is a year ahead.
const CA_LIFE_S: i64 = 10 * 365 * 86_400;
/// webpki follows this many certificates between a leaf and its root.
const INTERMEDIATES_MAX: usize = 6;

/// All certificates of CAs in a world. The text of each starts with its place in this list.
#[derive(Default)]
pub struct Certificates {
    all: Vec<Certificate>,
}

#[derive(Clone)]
struct Certificate {
    facts: CertificateFacts,
    key: String,
    issuer_key: String,
    signs_only_leaves: bool,
}

impl Certificates {
    /// A root with a new name and a new key.
    pub fn new_root(&mut self, now_s: i64) -> CaRoot {
        let number = self.all.len();
        self.root(
            format!("pri-{number}"),
            &Secret::new(format!("key-{number}")),
            now_s,
        )
    }

    pub fn root(&mut self, name: String, key: &Secret<String>, now_s: i64) -> CaRoot {
        let id = format!("root-{}", self.all.len());
        let facts = facts(name.clone(), name, now_s);
        let CertificateFacts {
            not_before_s,
            not_after_s,
            ..
        } = facts;
        let root_cert = self.add(Certificate {
            facts,
            key: key.expose().clone(),
            issuer_key: key.expose().clone(),
            signs_only_leaves: false,
        });
        CaRoot {
            id,
            name: String::new(),
            serial_number: 0,
            signing_key_id: String::new(),
            not_before_s,
            not_after_s,
            root_cert,
            signing_key: key.clone(),
            private_key_type: String::new(),
            private_key_bits: 0,
            active: true,
            create_index: Index(0),
            modify_index: Index(0),
        }
    }

    /// The certificate with which a secondary signs. It is for the key of the secondary's own root.
    pub fn intermediate(&mut self, issuer: &CaRoot, secondary: &CaRoot, now_s: i64) -> String {
        let issuer = self.find(&issuer.root_cert).clone();
        self.add(Certificate {
            facts: facts(
                format!("sec-{}", self.all.len()),
                issuer.facts.subject,
                now_s,
            ),
            key: secondary.signing_key.expose().clone(),
            issuer_key: issuer.key,
            signs_only_leaves: true,
        })
    }

    pub fn cross_sign(&mut self, issuer: &CaRoot, new: &CaRoot) -> String {
        let issuer = self.find(&issuer.root_cert).clone();
        let mut certificate = self.find(&new.root_cert).clone();
        certificate.facts.issuer = issuer.facts.subject;
        certificate.issuer_key = issuer.key;
        self.add(certificate)
    }

    /// True if a leaf from `signer` that is presented with `chain` leads to one of the roots.
    pub fn verify(&self, signer: &str, chain: &[String], roots: &[Arc<PublicCaRoot>]) -> bool {
        let signer = self.find(signer);
        let mut name = &signer.facts.subject;
        let mut key = &signer.key;
        for depth in 0..=INTERMEDIATES_MAX {
            let is_issuer = |other: &Certificate| other.facts.subject == *name && other.key == *key;
            if roots
                .iter()
                .any(|root| is_issuer(self.find(&root.root_cert)))
            {
                return true;
            }
            let next = chain.iter().map(|pem| self.find(pem)).find(|other| {
                let is_self_signed = other.facts.issuer == other.facts.subject;
                is_issuer(other) && !is_self_signed && (depth == 0 || !other.signs_only_leaves)
            });
            let Some(next) = next else { return false };
            name = &next.facts.issuer;
            key = &next.issuer_key;
        }
        false
    }

    fn add(&mut self, certificate: Certificate) -> String {
        self.all.push(certificate);
        format!("{}\n-----END CERTIFICATE-----\n", self.all.len() - 1)
    }

    #[expect(
        clippy::expect_used,
        reason = "only `add` makes the texts of certificates"
    )]
    fn find(&self, pem: &str) -> &Certificate {
        let place = pem
            .lines()
            .next()
            .and_then(|line| line.parse::<usize>().ok());
        &self.all[place.expect("the number of a certificate")]
    }
}

impl CertificateReader for Certificates {
    fn read(&self, pem: &str) -> Option<CertificateFacts> {
        Some(self.find(pem).facts.clone())
    }

    fn is_of_key(&self, root: &CaRoot, pem: &str) -> bool {
        self.find(pem).key == *root.signing_key.expose()
    }
}

fn facts(subject: String, issuer: String, now_s: i64) -> CertificateFacts {
    let not_before_s = now_s.saturating_sub_unsigned(BACKDATING_S);
    CertificateFacts {
        subject,
        issuer,
        not_before_s,
        not_after_s: now_s + CA_LIFE_S,
    }
}
