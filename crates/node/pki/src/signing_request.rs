//! Reads the names from a signing request that another program has made. This file does not decide
//! whether they are granted.

use std::net::IpAddr;

use rcgen::{CertificateSigningRequestParams, SanType};
use rustls::pki_types::CertificateSigningRequestDer;
use rustls::pki_types::pem::PemObject as _;

use crate::built_in::SignError;

/// A signing request whose signature is valid.
#[derive(Debug, Default)]
pub struct RequestedNames {
    pub der: Vec<u8>,
    pub uris: Vec<String>,
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

impl RequestedNames {
    /// Parses a certificate signing request in PEM form.
    ///
    /// # Errors
    /// If the text is not a valid request, or has a subject alternative name that is not a URI, a
    /// DNS name or an IP address.
    pub fn parse_pem(pem: &str) -> Result<RequestedNames, SignError> {
        let der = CertificateSigningRequestDer::from_pem_slice(pem.as_bytes()).map_err(|_| {
            SignError::InvalidRequest(rcgen::Error::CouldNotParseCertificationRequest)
        })?;
        let request =
            CertificateSigningRequestParams::from_der(&der).map_err(SignError::InvalidRequest)?;
        let mut names = RequestedNames {
            der: der.to_vec(),
            ..RequestedNames::default()
        };
        for name in request.params.subject_alt_names {
            match name {
                SanType::URI(uri) => names.uris.push(uri.as_str().to_owned()),
                SanType::DnsName(name) => names.dns_names.push(name.as_str().to_owned()),
                SanType::IpAddress(address) => names.addresses.push(address),
                _ => return Err(SignError::InvalidRequest(rcgen::Error::InvalidNameType)),
            }
        }
        Ok(names)
    }
}
