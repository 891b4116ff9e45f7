//! The public keys that verify the signature of a JWT. Algorithms with a shared secret and the
//! algorithm `none` are not supported, so a sender gains nothing by choosing the algorithm.
//!
//! Source: RFC 7517, RFC 7518, RFC 8037.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use rustls::server::ParsedCertificate;
use serde_json::Value;

use super::fetch::text;

pub(super) const ALGORITHMS: [&str; 9] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA",
];
pub(super) const KEY_KINDS: &str = "RSA with at least 2048 bits, P-256, P-384 or Ed25519";
/// The verifier for each entry of `ALGORITHMS`, in the same order.
const VERIFIERS: [&dyn VerificationAlgorithm; 9] = [
    &signature::RSA_PKCS1_2048_8192_SHA256,
    &signature::RSA_PKCS1_2048_8192_SHA384,
    &signature::RSA_PKCS1_2048_8192_SHA512,
    &signature::RSA_PSS_2048_8192_SHA256,
    &signature::RSA_PSS_2048_8192_SHA384,
    &signature::RSA_PSS_2048_8192_SHA512,
    &signature::ECDSA_P256_SHA256_FIXED,
    &signature::ECDSA_P384_SHA384_FIXED,
    &signature::ED25519,
];

/// A public key in the encoding that `ring` expects. Its algorithm is not stored, because a key's
/// encoding and length are valid for only one family of algorithms, such as RSA.
#[derive(Debug)]
pub(super) struct PublicKey(Vec<u8>);

impl PublicKey {
    /// Returns `None` unless `pem` contains exactly one supported public key or certificate.
    pub fn from_pem(pem: &str) -> Option<PublicKey> {
        let pem = pem.trim_start_matches('\u{feff}');
        if pem.matches("-----BEGIN").count() != 1 {
            return None;
        }
        let der = match CertificateDer::from_pem_slice(pem.as_bytes()) {
            Ok(certificate) => ParsedCertificate::try_from(&certificate)
                .ok()?
                .subject_public_key_info(),
            Err(_) => SubjectPublicKeyInfoDer::from_pem_slice(pem.as_bytes()).ok()?,
        };
        let bits = yasna::parse_der(&der, |reader| {
            reader.read_sequence(|fields| {
                fields.next().read_der()?;
                fields.next().read_bitvec_bytes()
            })
        });
        // The accepted lengths are those of Ed25519, P-256, P-384, and RSA with 2048 bits or more.
        bits.ok()
            .map(|(bytes, _)| PublicKey(bytes))
            .filter(|key| matches!(key.0.len(), 32 | 65 | 97 | 268..))
    }

    /// Parses a JSON Web Key. Returns `None` for an unsupported key, or one meant for encryption.
    pub fn from_jwk(key: &Value) -> Option<PublicKey> {
        if text(key, "/use") == "enc" {
            return None;
        }
        let number = |name| decode(text(key, name));
        let bytes = match (text(key, "/kty"), text(key, "/crv")) {
            ("RSA", _) => {
                let modulus = number("/n").filter(|modulus| modulus.len() >= 2048 / 8)?;
                let exponent = number("/e")?;
                yasna::construct_der(|writer| {
                    writer.write_sequence(|fields| {
                        fields.next().write_bigint_bytes(&modulus, true);
                        fields.next().write_bigint_bytes(&exponent, true);
                    })
                })
            }
            // The leading 4 marks an uncompressed point on the elliptic curve.
            ("EC", "P-256" | "P-384") => [vec![4], number("/x")?, number("/y")?].concat(),
            ("OKP", "Ed25519") => number("/x")?,
            _ => return None,
        };
        Some(PublicKey(bytes))
    }

    pub fn has_signed(&self, algorithm: &str, message: &str, signature: &[u8]) -> bool {
        let found = ALGORITHMS
            .into_iter()
            .zip(VERIFIERS)
            .find(|(name, _)| *name == algorithm);
        found.is_some_and(|(_, verifier)| {
            UnparsedPublicKey::new(verifier, &self.0)
                .verify(message.as_bytes(), signature)
                .is_ok()
        })
    }
}

pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD
        .decode(text.trim_end_matches('='))
        .ok()
}

pub(super) fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}
