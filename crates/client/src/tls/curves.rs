//! Adds what ring lacks, from the RustCrypto crates: P-521, ECDSA with SHA-512, and private keys
//! without their public part, as Java writes them.

use std::sync::{Arc, LazyLock};

use p256::ecdsa::signature::Signer as _;
use p256::ecdsa::signature::hazmat::PrehashVerifier as _;
use p256::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _, EncodePublicKey as _};
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::crypto::ring::default_provider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::alg_id::{
    ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512,
};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer,
};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

const P521_SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;
const P521_BYTES: usize = 66;

/// TLS 1.3 uses only the first one for the scheme.
static WITH_SHA512: [&dyn SignatureVerificationAlgorithm; 3] = [
    &Ecdsa(ECDSA_P521, ECDSA_SHA512, &SHA512),
    &Ecdsa(ECDSA_P384, ECDSA_SHA512, &SHA512),
    &Ecdsa(ECDSA_P256, ECDSA_SHA512, &SHA512),
];
static WITH_SHORTER_HASH: [&dyn SignatureVerificationAlgorithm; 2] = [
    &Ecdsa(ECDSA_P521, ECDSA_SHA256, &SHA256),
    &Ecdsa(ECDSA_P521, ECDSA_SHA384, &SHA384),
];

pub(super) fn provider() -> CryptoProvider {
    static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
        let WebPkiSupportedAlgorithms { all, mapping } =
            default_provider().signature_verification_algorithms;
        WebPkiSupportedAlgorithms {
            all: [all, &WITH_SHA512, &WITH_SHORTER_HASH].concat().leak(),
            mapping: [mapping, &[(P521_SCHEME, &WITH_SHA512)]].concat().leak(),
        }
    });
    CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        key_provider: &Keys,
        ..default_provider()
    }
}

/// The curve, the kind of signature, and its hash.
#[derive(Debug)]
struct Ecdsa(
    AlgorithmIdentifier,
    AlgorithmIdentifier,
    &'static digest::Algorithm,
);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        macro_rules! verify {
            ($curve:ident, $hash:expr) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key).and_then(|key| {
                    key.verify_prehash($hash, &$curve::ecdsa::Signature::from_der(signature)?)
                })
            };
        }
        let hash = digest::digest(self.2, message);
        let hash = hash.as_ref();
        let verified = match self.0 {
            curve if curve == ECDSA_P256 => verify!(p256, hash),
            curve if curve == ECDSA_P384 => verify!(p384, hash),
            // The same number, at the width that the crate expects.
            _ => verify!(p521, &[&vec![0; P521_BYTES - hash.len()], hash].concat()),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1
    }
}

#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let der = key.secret_der();
        macro_rules! read {
            ($curve:ident) => {
                $curve::SecretKey::from_pkcs8_der(der).or($curve::SecretKey::from_sec1_der(der))
            };
        }
        any_supported_type(&key).or_else(|refusal| {
            match read!(p256)
                .map(|it| it.to_pkcs8_der())
                .or_else(|_| read!(p384).map(|it| it.to_pkcs8_der()))
            {
                Ok(Ok(whole)) => any_supported_type(&PrivateKeyDer::Pkcs8(whole.as_bytes().into())),
                _ => Ok(Arc::new(P521Key(read!(p521).map_err(|_| refusal)?))),
            }
        })
    }
}

#[derive(Clone, Debug)]
struct P521Key(p521::SecretKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&P521_SCHEME)
            .then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(
            self.0
                .public_key()
                .to_public_key_der()
                .ok()?
                .into_vec()
                .into(),
        )
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed = p521::ecdsa::SigningKey::from_bytes(&self.0.to_bytes())
            .and_then(|key| key.try_sign(message));
        signed
            .map(|it| it.to_der().as_bytes().to_vec())
            .map_err(|why| Error::General(why.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        P521_SCHEME
    }
}
