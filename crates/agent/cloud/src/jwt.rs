//! Signs the JSON Web Tokens with which an application logs in to Google or Azure.
//!
//! Source: RFC 7515, section 7.1; RFC 7523.

use base64::prelude::*;
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use serde::Serialize;

/// How long a signed token is valid. Google accepts up to an hour, and Azure recommends at most ten
/// minutes.
pub(crate) const LIFETIME_S: i64 = 600;

/// The first unencrypted RSA key in a PEM file, in the form PKCS #8 or PKCS #1.
pub(crate) fn rsa_key(pem: &str) -> Option<RsaKeyPair> {
    pem::parse_many(pem).ok()?.iter().find_map(|block| {
        let der = block.contents();
        RsaKeyPair::from_pkcs8(der)
            .or_else(|_| RsaKeyPair::from_der(der))
            .ok()
    })
}

/// Returns a JWT that is signed with `RS256`. The `header` must declare that algorithm.
pub(crate) fn sign(
    key: &RsaKeyPair,
    header: &impl Serialize,
    claims: &impl Serialize,
) -> Option<String> {
    let header = BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(header).ok()?);
    let claims = BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(claims).ok()?);
    let message = format!("{header}.{claims}");
    let mut signature = vec![0; key.public().modulus_len()];
    key.sign(
        &RSA_PKCS1_SHA256,
        &SystemRandom::new(),
        message.as_bytes(),
        &mut signature,
    )
    .ok()?;
    Some(format!(
        "{message}.{}",
        BASE64_URL_SAFE_NO_PAD.encode(signature)
    ))
}
