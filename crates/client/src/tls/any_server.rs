//! A verifier that accepts any server certificate without parsing it. Many devices and old programs
//! have certificates that rustls rejects, such as X.509 version 1 or a 1024-bit key.
//!
//! The handshake signature is not verified either. That would prove nothing, because anyone can
//! produce a valid signature for a certificate of their own.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, SupportedKxGroup};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, NamedGroup, SignatureScheme};

/// A verifier that accepts every server.
#[derive(Debug, Default)]
pub struct AnyServer {
    first_chain: OnceLock<Vec<CertificateDer<'static>>>,
}

impl AnyServer {
    /// Returns the certificate chain from the first TLS handshake that used this verifier, starting
    /// with the server's own certificate. The chain is available even if that handshake failed
    /// afterwards.
    #[must_use]
    pub fn first_chain(&self) -> Option<&[CertificateDer<'static>]> {
        self.first_chain.get().map(Vec::as_slice)
    }
}

/// Returns a copy of `provider` that also advertises P-521. With TLS 1.2, an OpenSSL server uses
/// its certificate only if the client advertises that key's curve, even if the key exchange itself
/// uses another curve.
pub(super) fn with_all_curves(provider: &CryptoProvider) -> Arc<CryptoProvider> {
    let mut provider = provider.clone();
    if provider
        .kx_groups
        .iter()
        .all(|group| group.name() != P521.name())
    {
        provider.kx_groups.push(&P521);
    }
    Arc::new(provider)
}

/// A curve that the client advertises, but cannot use for a key exchange. With TLS 1.2, an OpenSSL
/// server uses its certificate only if the client advertises the curve of the certificate's key.
/// This curve is listed last, so that servers choose another one for the key exchange.
#[derive(Debug)]
struct AdvertisedCurve(NamedGroup);

const P521: AdvertisedCurve = AdvertisedCurve(NamedGroup::secp521r1);

impl SupportedKxGroup for AdvertisedCurve {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Err(Error::General(format!(
            "the server exchanges keys only with {:?}",
            self.0
        )))
    }

    fn name(&self) -> NamedGroup {
        self.0
    }
}

/// The signature schemes that the client offers. A server uses the first one that suits its key.
const SCHEMES: [SignatureScheme; 16] = [
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ECDSA_NISTP521_SHA512,
    SignatureScheme::ED25519,
    SignatureScheme::ED448,
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PSS_SHA512,
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
    // These three codes are the `rsa_pss_pss` schemes with SHA-256, SHA-384 and SHA-512. They are
    // for RSA keys that may only be used with PSS.
    SignatureScheme::Unknown(0x0809),
    SignatureScheme::Unknown(0x080a),
    SignatureScheme::Unknown(0x080b),
    SignatureScheme::ECDSA_SHA1_Legacy,
    SignatureScheme::RSA_PKCS1_SHA1,
];

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = std::iter::once(leaf).chain(intermediates);
        self.first_chain
            .get_or_init(|| chain.map(|der| der.clone().into_owned()).collect());
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SCHEMES.to_vec()
    }
}

#[cfg(test)]
mod tests {
    use rustls::server::{ClientHello, ResolvesServerCert};
    use rustls::sign::{CertifiedKey, Signer, SigningKey};
    use rustls::version::{TLS12, TLS13};
    use rustls::{ProtocolVersion, ServerConfig, SignatureAlgorithm};

    use super::super::{Credentials, provider, shake};
    use super::*;

    /// Signs with any scheme, and shows a certificate that nobody can read.
    #[derive(Clone, Debug)]
    struct Odd(SignatureScheme);

    impl SigningKey for Odd {
        fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
            offered
                .contains(&self.0)
                .then(|| Box::new(self.clone()) as Box<dyn Signer>)
        }

        fn algorithm(&self) -> SignatureAlgorithm {
            match self.0 {
                SignatureScheme::ED25519 => SignatureAlgorithm::ED25519,
                scheme if format!("{scheme:?}").starts_with("RSA") => SignatureAlgorithm::RSA,
                _ => SignatureAlgorithm::ECDSA,
            }
        }
    }

    impl Signer for Odd {
        fn sign(&self, _: &[u8]) -> Result<Vec<u8>, Error> {
            Ok(vec![7; 128])
        }

        fn scheme(&self) -> SignatureScheme {
            self.0
        }
    }

    impl ResolvesServerCert for Odd {
        fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
            let certificate = CertificateDer::from(b"unreadable".to_vec());
            Some(Arc::new(CertifiedKey::new(
                vec![certificate],
                Arc::new(self.clone()),
            )))
        }
    }

    #[tokio::test]
    async fn any_certificate_and_any_signature_are_accepted_without_verification() {
        for (scheme, version) in SCHEMES
            .iter()
            .flat_map(|scheme| [(scheme, &TLS12), (scheme, &TLS13)])
        {
            // No server of rustls has keys that may only be used for PSS.
            if matches!(scheme, SignatureScheme::Unknown(_)) {
                continue;
            }
            let name = format!("{scheme:?}");
            let is_missing = match version.version {
                ProtocolVersion::TLSv1_3 => name.starts_with("RSA_PKCS1") || name.contains("SHA1"),
                // No server of rustls has a suite for them.
                _ => name == "ED448" || name.contains("SHA1"),
            };
            if is_missing {
                continue;
            }
            let server = ServerConfig::builder_with_provider(provider::provider());
            let server = server
                .with_protocol_versions(&[version])
                .unwrap()
                .with_no_client_auth();
            let server = Arc::new(server.with_cert_resolver(Arc::new(Odd(*scheme))));
            let (config, _) = Credentials::default().client_config(false);
            let (client_end, other) = tokio::io::duplex(1 << 16);
            let accepting = tokio_rustls::TlsAcceptor::from(server).accept(other);
            let shaking = shake(Arc::new(config), &["localhost"], client_end);
            let (client, server) = tokio::join!(shaking, accepting);
            assert_eq!(
                (
                    client.err().map(String::from),
                    server.err().map(|error| error.to_string())
                ),
                (None, None),
                "{name}"
            );
        }
    }
}
