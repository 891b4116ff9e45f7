//! A minimal crypto provider for processors that cannot run Graviola, the usual crypto library. It
//! offers the one cipher suite that every TLS 1.3 server must support. ring does the encryption,
//! while rustls derives the keys and runs the protocol. rustls has an equivalent provider behind
//! its `ring` feature, but enabling that feature would affect the whole program.
//!
//! Source: RFC 8446, sections 5.2 and 9.1; rustls 0.23 documentation, `CryptoProvider`.

mod client_key;

use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{aead, agreement, digest, hmac};
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter,
    Nonce, OutboundOpaqueMessage, OutboundPlainMessage, PrefixedPayload, Tls13AeadAlgorithm,
    UnsupportedOperationError, make_tls13_aad,
};
use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::hmac::{Hmac, Key, Tag};
use rustls::crypto::tls13::HkdfUsingHmac;
use rustls::crypto::{
    ActiveKeyExchange, CipherSuiteCommon, CryptoProvider, GetRandomFailed, SecureRandom,
    SharedSecret, SupportedKxGroup, WebPkiSupportedAlgorithms,
};
use rustls::{
    CipherSuite, ConnectionTrafficSecrets, ContentType, Error, NamedGroup, PeerMisbehaved,
    ProtocolVersion, SignatureScheme, SupportedCipherSuite, Tls13CipherSuite,
};
use webpki::ring as verify;

pub(super) fn provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: vec![SupportedCipherSuite::Tls13(&SUITE)],
        kx_groups: vec![&X25519, &P256],
        signature_verification_algorithms: SIGNATURES,
        secure_random: &Ring,
        key_provider: &Ring,
    }
}

/// Uses ring to generate random bytes and to load the client's private key.
#[derive(Debug)]
struct Ring;

impl SecureRandom for Ring {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        SystemRandom::new().fill(bytes).map_err(|_| GetRandomFailed)
    }
}

static SUITE: Tls13CipherSuite = Tls13CipherSuite {
    common: CipherSuiteCommon {
        suite: CipherSuite::TLS13_AES_128_GCM_SHA256,
        hash_provider: &Sha256,
        // This is the limit that the documentation of rustls gives for AES-GCM.
        confidentiality_limit: 1 << 24,
    },
    hkdf_provider: &HkdfUsingHmac(&Sha256),
    aead_alg: &Aes128Gcm,
    quic: None,
};

/// The signature algorithms that are accepted from servers. TLS 1.3 allows the PKCS #1 algorithms
/// only in certificates.
static SIGNATURES: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: webpki::ALL_VERIFICATION_ALGS,
    mapping: &[
        (
            SignatureScheme::ECDSA_NISTP256_SHA256,
            &[verify::ECDSA_P256_SHA256],
        ),
        (
            SignatureScheme::ECDSA_NISTP384_SHA384,
            &[verify::ECDSA_P384_SHA384],
        ),
        (SignatureScheme::ED25519, &[verify::ED25519]),
        (
            SignatureScheme::RSA_PSS_SHA256,
            &[verify::RSA_PSS_2048_8192_SHA256_LEGACY_KEY],
        ),
        (
            SignatureScheme::RSA_PSS_SHA384,
            &[verify::RSA_PSS_2048_8192_SHA384_LEGACY_KEY],
        ),
        (
            SignatureScheme::RSA_PSS_SHA512,
            &[verify::RSA_PSS_2048_8192_SHA512_LEGACY_KEY],
        ),
        (
            SignatureScheme::RSA_PKCS1_SHA256,
            &[verify::RSA_PKCS1_2048_8192_SHA256],
        ),
        (
            SignatureScheme::RSA_PKCS1_SHA384,
            &[verify::RSA_PKCS1_2048_8192_SHA384],
        ),
        (
            SignatureScheme::RSA_PKCS1_SHA512,
            &[verify::RSA_PKCS1_2048_8192_SHA512],
        ),
    ],
};

struct Sha256;

impl Hash for Sha256 {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Transcript(digest::Context::new(&digest::SHA256)))
    }

    fn hash(&self, data: &[u8]) -> Output {
        Output::new(digest::digest(&digest::SHA256, data).as_ref())
    }

    fn output_len(&self) -> usize {
        digest::SHA256_OUTPUT_LEN
    }

    fn algorithm(&self) -> HashAlgorithm {
        HashAlgorithm::SHA256
    }
}

/// The running hash of the handshake messages.
struct Transcript(digest::Context);

impl Context for Transcript {
    fn fork_finish(&self) -> Output {
        Output::new(self.0.clone().finish().as_ref())
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Transcript(self.0.clone()))
    }

    fn finish(self: Box<Self>) -> Output {
        Output::new(self.0.finish().as_ref())
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }
}

impl Hmac for Sha256 {
    fn with_key(&self, key: &[u8]) -> Box<dyn Key> {
        Box::new(MacKey(hmac::Key::new(hmac::HMAC_SHA256, key)))
    }

    fn hash_output_len(&self) -> usize {
        digest::SHA256_OUTPUT_LEN
    }
}

/// A key for HMAC with SHA-256.
struct MacKey(hmac::Key);

impl Key for MacKey {
    fn sign_concat(&self, first: &[u8], middle: &[&[u8]], last: &[u8]) -> Tag {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(first);
        for part in middle {
            context.update(part);
        }
        context.update(last);
        Tag::new(context.sign().as_ref())
    }

    fn tag_len(&self) -> usize {
        digest::SHA256_OUTPUT_LEN
    }
}

struct Aes128Gcm;

impl Tls13AeadAlgorithm for Aes128Gcm {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        Box::new(Cipher::new(&key, iv))
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        Box::new(Cipher::new(&key, iv))
    }

    fn key_len(&self) -> usize {
        aead::AES_128_GCM.key_len()
    }

    fn extract_keys(
        &self,
        key: AeadKey,
        iv: Iv,
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Ok(ConnectionTrafficSecrets::Aes128Gcm { key, iv })
    }
}

/// Encrypts or decrypts one direction of a connection. The nonce is derived from the record number
/// that rustls supplies, so no nonce is used twice.
struct Cipher {
    key: aead::LessSafeKey,
    iv: Iv,
}

impl Cipher {
    #[expect(
        clippy::expect_used,
        reason = "rustls gives as many bytes as `key_len` says"
    )]
    fn new(key: &AeadKey, iv: Iv) -> Cipher {
        let key = aead::UnboundKey::new(&aead::AES_128_GCM, key.as_ref()).expect("a whole key");
        Cipher {
            key: aead::LessSafeKey::new(key),
            iv,
        }
    }

    fn nonce(&self, record_number: u64) -> aead::Nonce {
        let nonce_bytes = Nonce::new(&self.iv, record_number).0;
        aead::Nonce::assume_unique_for_key(nonce_bytes)
    }
}

impl MessageEncrypter for Cipher {
    fn encrypt(
        &mut self,
        message: OutboundPlainMessage<'_>,
        record_number: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let length = self.encrypted_payload_len(message.payload.len());
        let mut payload = PrefixedPayload::with_capacity(length);
        payload.extend_from_chunks(&message.payload);
        // TLS 1.3 encrypts the real content type with the payload, and sends a fixed outer type.
        payload.extend_from_slice(&[message.typ.into()]);
        let record_header = aead::Aad::from(make_tls13_aad(length));
        let sealed = self.key.seal_in_place_append_tag(
            self.nonce(record_number),
            record_header,
            &mut payload,
        );
        sealed.map_err(|_| Error::EncryptError)?;
        let outer_type = ContentType::ApplicationData;
        let version = ProtocolVersion::TLSv1_2;
        Ok(OutboundOpaqueMessage::new(outer_type, version, payload))
    }

    fn encrypted_payload_len(&self, payload_len: usize) -> usize {
        let content_type_len = 1;
        payload_len + content_type_len + aead::AES_128_GCM.tag_len()
    }
}

impl MessageDecrypter for Cipher {
    fn decrypt<'a>(
        &mut self,
        mut message: InboundOpaqueMessage<'a>,
        record_number: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let record_header = aead::Aad::from(make_tls13_aad(message.payload.len()));
        let opened = self.key.open_in_place(
            self.nonce(record_number),
            record_header,
            &mut message.payload,
        );
        let length = opened.map_err(|_| Error::DecryptError)?.len();
        message.payload.truncate(length);
        message.into_tls13_unpadded_message()
    }
}

/// An elliptic curve for the key exchange.
#[derive(Debug)]
struct Group {
    name: NamedGroup,
    algorithm: &'static agreement::Algorithm,
}

static X25519: Group = Group {
    name: NamedGroup::X25519,
    algorithm: &agreement::X25519,
};
static P256: Group = Group {
    name: NamedGroup::secp256r1,
    algorithm: &agreement::ECDH_P256,
};

impl SupportedKxGroup for Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let failed = |_| Error::FailedToGetRandomBytes;
        let random = SystemRandom::new();
        let private = agreement::EphemeralPrivateKey::generate(self.algorithm, &random);
        let private = private.map_err(failed)?;
        let public = private.compute_public_key().map_err(failed)?;
        Ok(Box::new(Exchange {
            group: self.name,
            private,
            public,
        }))
    }

    fn name(&self) -> NamedGroup {
        self.name
    }
}

/// A key exchange that is waiting for the server's key share.
struct Exchange {
    group: NamedGroup,
    private: agreement::EphemeralPrivateKey,
    public: agreement::PublicKey,
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let server_key = agreement::UnparsedPublicKey::new(self.private.algorithm(), server_share);
        let to_secret = |bytes: &[u8]| SharedSecret::from(bytes);
        agreement::agree_ephemeral(self.private, &server_key, to_secret)
            .map_err(|_| PeerMisbehaved::InvalidKeyShare.into())
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn group(&self) -> NamedGroup {
        self.group
    }
}
