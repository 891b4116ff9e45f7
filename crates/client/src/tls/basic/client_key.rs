//! Loads the private key of the client certificate, and signs with it. Each type of key uses a
//! single signature scheme, which every TLS 1.3 server accepts for that type.

use std::sync::Arc;

use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair, Ed25519KeyPair,
    KeyPair as _, RSA_PSS_SHA256, RsaKeyPair,
};
use rustls::crypto::KeyProvider;
use rustls::pki_types::{AlgorithmIdentifier, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

use super::super::der::{SEQUENCE, element};
use super::Ring;

impl KeyProvider for Ring {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let unusable = "the key must be RSA with 2048 bits or more, P-256, P-384 or Ed25519";
        let pair = Pair::read(&key).ok_or_else(|| Error::General(unusable.to_owned()))?;
        Ok(Arc::new(ClientKey(Arc::new(pair))))
    }
}

#[derive(Clone, Debug)]
struct ClientKey(Arc<Pair>);

#[derive(Debug)]
enum Pair {
    Rsa(RsaKeyPair),
    P256(EcdsaKeyPair),
    P384(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl Pair {
    fn read(key: &PrivateKeyDer<'_>) -> Option<Pair> {
        match key {
            PrivateKeyDer::Pkcs1(key) => RsaKeyPair::from_der(key.secret_pkcs1_der())
                .ok()
                .map(Pair::Rsa),
            PrivateKeyDer::Sec1(key) => Pair::from_sec1(key.secret_sec1_der()),
            PrivateKeyDer::Pkcs8(key) => Pair::from_pkcs8(key.secret_pkcs8_der()),
            _ => None,
        }
    }

    /// Reads an elliptic curve key by trying each supported curve.
    fn from_sec1(key: &[u8]) -> Option<Pair> {
        let curves = [alg_id::ECDSA_P256, alg_id::ECDSA_P384];
        curves.iter().find_map(|curve| {
            let wrapped = wrap_in_pkcs8(key, curve)?;
            Pair::from_pkcs8(&wrapped)
        })
    }

    /// Reads a key by trying each supported type.
    fn from_pkcs8(key: &[u8]) -> Option<Pair> {
        let random = SystemRandom::new();
        if let Ok(pair) = RsaKeyPair::from_pkcs8(key) {
            return Some(Pair::Rsa(pair));
        }
        if let Ok(pair) = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, key, &random) {
            return Some(Pair::P256(pair));
        }
        if let Ok(pair) = EcdsaKeyPair::from_pkcs8(&ECDSA_P384_SHA384_ASN1_SIGNING, key, &random) {
            return Some(Pair::P384(pair));
        }
        Ed25519KeyPair::from_pkcs8_maybe_unchecked(key)
            .ok()
            .map(Pair::Ed25519)
    }
}

/// Wraps a SEC1 key, as `openssl ecparam -genkey` writes it, in the PKCS #8 form that ring reads.
///
/// Source: RFC 5208, section 5.
fn wrap_in_pkcs8(sec1: &[u8], curve: &AlgorithmIdentifier) -> Option<Vec<u8>> {
    let algorithm = element(SEQUENCE, &[curve.as_ref()])?;
    let private_key = element(OCTET_STRING, &[sec1])?;
    element(SEQUENCE, &[VERSION, &algorithm, &private_key])
}

/// The version field of a PKCS #8 key, which is the DER encoding of the integer 0.
const VERSION: &[u8] = &[0x02, 1, 0];
/// The DER tag of an `OCTET STRING`.
const OCTET_STRING: u8 = 0x04;

impl SigningKey for ClientKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        if !offered.contains(&self.scheme()) {
            return None;
        }
        Some(Box::new(self.clone()))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(match &*self.0 {
            Pair::Rsa(pair) => public_key_to_spki(&alg_id::RSA_ENCRYPTION, pair.public_key()),
            Pair::P256(pair) => public_key_to_spki(&alg_id::ECDSA_P256, pair.public_key()),
            Pair::P384(pair) => public_key_to_spki(&alg_id::ECDSA_P384, pair.public_key()),
            Pair::Ed25519(pair) => public_key_to_spki(&alg_id::ED25519, pair.public_key()),
        })
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match &*self.0 {
            Pair::Rsa(_) => SignatureAlgorithm::RSA,
            Pair::P256(_) | Pair::P384(_) => SignatureAlgorithm::ECDSA,
            Pair::Ed25519(_) => SignatureAlgorithm::ED25519,
        }
    }
}

impl Signer for ClientKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let random = SystemRandom::new();
        let signed = match &*self.0 {
            Pair::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                let signed = pair.sign(&RSA_PSS_SHA256, &random, message, &mut signature);
                signed.map(|()| signature)
            }
            Pair::P256(pair) | Pair::P384(pair) => pair
                .sign(&random, message)
                .map(|signature| signature.as_ref().to_vec()),
            Pair::Ed25519(pair) => Ok(pair.sign(message).as_ref().to_vec()),
        };
        signed.map_err(|_| Error::General("cannot sign with the client's key".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        match &*self.0 {
            Pair::Rsa(_) => SignatureScheme::RSA_PSS_SHA256,
            Pair::P256(_) => SignatureScheme::ECDSA_NISTP256_SHA256,
            Pair::P384(_) => SignatureScheme::ECDSA_NISTP384_SHA384,
            Pair::Ed25519(_) => SignatureScheme::ED25519,
        }
    }
}
