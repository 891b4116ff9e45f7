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

/// The lengths of the supported keys, in the encoding that `ring` expects.
const ED25519_BYTES: usize = 32;
const P256_BYTES: usize = 65;
const P384_BYTES: usize = 97;
/// The shortest encoding of an RSA key with 2048 bits.
const RSA_BYTES_MIN: usize = 268;
const RSA_MODULUS_BYTES_MIN: usize = 2048 / 8;
/// The first byte of an uncompressed point on an elliptic curve.
const UNCOMPRESSED_POINT: u8 = 4;

/// A public key in the encoding that `ring` expects. Its algorithm is not stored, because a key's
/// encoding and length are valid for only one family of algorithms, such as RSA.
#[derive(Debug)]
pub(super) struct PublicKey(Vec<u8>);

impl PublicKey {
    /// Returns `None` unless `pem` contains exactly one supported public key or certificate.
    pub fn from_pem(pem: &str) -> Option<PublicKey> {
        let byte_order_mark = '\u{feff}';
        let pem = pem.trim_start_matches(byte_order_mark);
        if pem.matches("-----BEGIN").count() != 1 {
            return None;
        }
        let der = match CertificateDer::from_pem_slice(pem.as_bytes()) {
            Ok(certificate) => ParsedCertificate::try_from(&certificate)
                .ok()?
                .subject_public_key_info(),
            Err(_) => SubjectPublicKeyInfoDer::from_pem_slice(pem.as_bytes()).ok()?,
        };
        let parsed = yasna::parse_der(&der, |reader| {
            reader.read_sequence(|fields| {
                let _algorithm = fields.next().read_der()?;
                fields.next().read_bitvec_bytes()
            })
        });
        let (bytes, _bit_count) = parsed.ok()?;
        let is_supported = matches!(bytes.len(), ED25519_BYTES | P256_BYTES | P384_BYTES)
            || bytes.len() >= RSA_BYTES_MIN;
        is_supported.then_some(PublicKey(bytes))
    }

    /// Parses a JSON Web Key. Returns `None` for an unsupported key, or one meant for encryption.
    pub fn from_jwk(key: &Value) -> Option<PublicKey> {
        if text(key, "/use") == "enc" {
            return None;
        }
        let number = |name| decode(text(key, name));
        let bytes = match (text(key, "/kty"), text(key, "/crv")) {
            ("RSA", _) => {
                let modulus =
                    number("/n").filter(|modulus| modulus.len() >= RSA_MODULUS_BYTES_MIN)?;
                let exponent = number("/e")?;
                let is_positive = true;
                yasna::construct_der(|writer| {
                    writer.write_sequence(|fields| {
                        fields.next().write_bigint_bytes(&modulus, is_positive);
                        fields.next().write_bigint_bytes(&exponent, is_positive);
                    })
                })
            }
            ("EC", "P-256" | "P-384") => {
                [vec![UNCOMPRESSED_POINT], number("/x")?, number("/y")?].concat()
            }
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

/// Decodes URL-safe Base64, with or without padding.
pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD
        .decode(text.trim_end_matches('='))
        .ok()
}

pub(super) fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}
