//! Reads the fields of a certificate, and holds the certificate that an agent presents. Nothing in
//! this file verifies a certificate.

use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::x509::X509Name;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The subject's common name, or its whole distinguished name if it has no common name.
    pub subject: String,
    pub issuer: String,
    /// The serial number, as hexadecimal pairs separated by colons.
    pub serial: String,
    /// The start of the validity, in seconds since 1970.
    pub not_before_s: i64,
    pub not_after_s: i64,
    /// The URIs among the subject's alternative names, such as a SPIFFE id.
    pub uris: Vec<String>,
}

impl CertificateInfo {
    /// Parses a certificate in DER form. Returns `None` if the bytes are not a certificate.
    pub fn parse(der: &[u8]) -> Option<CertificateInfo> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let extension = certificate.subject_alternative_name().ok().flatten();
        let alternative_names = extension
            .iter()
            .flat_map(|extension| &extension.value.general_names);
        let uris = alternative_names.filter_map(|name| match name {
            GeneralName::URI(uri) => Some((*uri).to_owned()),
            _ => None,
        });
        Some(CertificateInfo {
            subject: common_name(certificate.subject()),
            issuer: common_name(certificate.issuer()),
            serial: certificate.raw_serial_as_string(),
            not_before_s: certificate.validity().not_before.timestamp(),
            not_after_s: certificate.validity().not_after.timestamp(),
            uris: uris.collect(),
        })
    }

    /// Parses the certificates in PEM data, and stops at the first one that is malformed.
    pub fn parse_pem(pem: &[u8]) -> Vec<CertificateInfo> {
        CertificateDer::pem_slice_iter(pem)
            .map_while(|der| Self::parse(&der.ok()?))
            .collect()
    }
}

/// The subject key identifier of a certificate in PEM form, in hexadecimal pairs.
pub fn key_id(pem: &str) -> Option<String> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
    certificate
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(format!("{id:x}")),
            _ => None,
        })
}

fn common_name(name: &X509Name<'_>) -> String {
    let common = name.iter_common_name().find_map(|part| part.as_str().ok());
    common.map_or_else(|| name.to_string(), str::to_owned)
}

/// Returns the DNS name that a certificate must contain to identify a server of this datacenter.
pub fn server_name(datacenter: &str, domain: &str) -> String {
    format!("server.{datacenter}.{}", domain.trim_matches('.'))
}

/// This agent's certificate and key, if it has any. A replacement applies to later connections.
#[derive(Debug, Default)]
pub struct OwnCertificate(pub watch::Sender<Option<Arc<CertifiedKey>>>);

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.borrow().clone()
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.borrow().clone()
    }

    fn has_certs(&self) -> bool {
        self.0.borrow().is_some()
    }
}
