//! A TLS certificate with its private key, and the host names and times for which it is valid.

use std::sync::Arc;

use rustls::sign::CertifiedKey;
use tribune_client::tls::{TlsFiles, certified, identity};
use tribune_pki::CertificateInfo;
use x509_parser::extensions::GeneralName;

use crate::files::{FilePair, StoreError};

pub(crate) struct Certificate {
    pub key: Arc<CertifiedKey>,
    /// The host names that the certificate covers, in lower case. A name may start with `*.`.
    pub names: Vec<String>,
    pub info: CertificateInfo,
}

impl Certificate {
    /// Loads a certificate and its key. One without DNS names covers the name in its subject.
    pub fn read(pair: &FilePair) -> Result<Certificate, StoreError> {
        let files = TlsFiles {
            cert_file: Some(pair.cert_file.clone()),
            key_file: Some(pair.key_file.clone()),
            ..TlsFiles::default()
        };
        let malformed = || StoreError::Malformed(pair.cert_file.clone());
        let identity = identity(&files)?.ok_or_else(malformed)?;
        let key = certified(&identity).map_err(|_| malformed())?;
        let leaf = key.cert.first().ok_or_else(malformed)?;
        let info = CertificateInfo::parse(leaf).ok_or_else(malformed)?;
        let mut names = dns_names(leaf);
        if names.is_empty() {
            names.push(info.subject.to_ascii_lowercase());
        }
        Ok(Certificate {
            key: key.into(),
            names,
            info,
        })
    }

    pub fn is_valid_at(&self, now_s: i64) -> bool {
        (self.info.not_before_s..=self.info.not_after_s).contains(&now_s)
    }
}

/// Returns the DNS names among the subject alternative names of a DER certificate, in lower case.
pub fn dns_names(leaf: &[u8]) -> Vec<String> {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(leaf) else {
        return Vec::new();
    };
    let extension = parsed.subject_alternative_name().ok().flatten();
    let alternative_names = extension
        .iter()
        .flat_map(|extension| &extension.value.general_names);
    let names = alternative_names.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    names.collect()
}
