//! Builds the signed JWT with which an Azure application proves that it has the private key of its
//! certificate.
//!
//! Source: "Microsoft identity platform application authentication certificate credentials".

use std::path::PathBuf;

use base64::prelude::*;
use jiff::Timestamp;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use ring::rand::{self, SystemRandom};
use serde::Serialize;

use crate::error::SettingsError;
use crate::jwt;
use crate::settings::read_file;

pub(super) struct CertificateLogin<'a> {
    /// A PEM file with the key, the certificate, and then its issuers.
    pub path: PathBuf,
    /// True to include the certificate and its issuers in the JWT.
    pub sends_chain: bool,
    pub client_id: &'a str,
    pub token_url: &'a str,
}

impl CertificateLogin<'_> {
    /// Reads the PEM file, and returns the signed JWT.
    pub fn assertion(&self, now: Timestamp) -> Result<String, SettingsError> {
        let assertion = self.sign(&read_file(&self.path)?, now);
        assertion.ok_or_else(|| SettingsError::NotACertificate {
            path: self.path.clone(),
        })
    }

    /// Returns `None` if `pem_text` lacks a certificate or a usable RSA key.
    fn sign(&self, pem_text: &str, now: Timestamp) -> Option<String> {
        let mut chain = pem::parse_many(pem_text).ok()?;
        chain.retain(|block| block.tag() == "CERTIFICATE");
        let thumbprint = digest(&SHA1_FOR_LEGACY_USE_ONLY, chain.first()?.contents());
        let mut encoded_chain = Vec::new();
        if self.sends_chain {
            for block in &chain {
                encoded_chain.push(BASE64_STANDARD.encode(block.contents()));
            }
        }
        let header = Header {
            alg: "RS256",
            typ: "JWT",
            x5t: BASE64_URL_SAFE_NO_PAD.encode(thumbprint),
            x5c: encoded_chain,
        };
        let random_id: [u8; 16] = rand::generate(&SystemRandom::new()).ok()?.expose();
        let claims = Claims {
            aud: self.token_url,
            iss: self.client_id,
            sub: self.client_id,
            jti: BASE64_URL_SAFE_NO_PAD.encode(random_id),
            nbf: now.as_second(),
            exp: now.as_second() + jwt::LIFETIME_S,
        };
        jwt::sign(&jwt::rsa_key(pem_text)?, &header, &claims)
    }
}

#[derive(Serialize)]
struct Header {
    alg: &'static str,
    typ: &'static str,
    /// The SHA-1 thumbprint of the certificate.
    x5t: String,
    /// The certificate and its issuers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    x5c: Vec<String>,
}

/// The standard claims of a JWT: audience, issuer, subject, unique id, "not before" and expiry.
#[derive(Serialize)]
struct Claims<'a> {
    aud: &'a str,
    iss: &'a str,
    sub: &'a str,
    jti: String,
    nbf: i64,
    exp: i64,
}
