//! The certificate verifiers for TLS handshakes between agents, and with HTTPS clients.
//!
//! `ServerVerifier` and `ClientVerifier` check a chain against CAs, `CheckVerifier` leaves that to
//! a function, and `LaterVerifier` postpones it until after the handshake. All of them check that
//! the peer has its certificate's private key. Before rustls parses a certificate, `readable`
//! rewrites it into a form that rustls accepts.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use tribune_client::tls::chain::{self, ChainError, Role};
use tribune_client::tls::readable;
use x509_parser::public_key::PublicKey;

const RSA_MODULUS_BYTES_MIN: usize = 2048 / 8;

/// Implements the verifier methods that check that the peer has the private key of its certificate.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, &readable(certificate), signed, &self.algorithms)
                .map_err(|error| explain_weak_key(error, certificate))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, &readable(certificate), signed, &self.algorithms)
                .map_err(|error| explain_weak_key(error, certificate))
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// Replaces the error if the certificate's key is too short. rustls reports that as a bad
/// signature, which would wrongly point to the CA.
fn explain_weak_key(error: Error, certificate: &CertificateDer<'_>) -> Error {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
        return error;
    };
    match parsed.public_key().parsed() {
        Ok(PublicKey::RSA(key)) if key.modulus.len() < RSA_MODULUS_BYTES_MIN => {
            ChainError::WeakKey.into()
        }
        _ => error,
    }
}

/// Refuses the certificate of a mesh service. A service must never pass as an agent, even if a CA
/// file contains the root of the mesh.
pub(super) fn refuse_service(certificate: &CertificateDer<'_>) -> Result<(), Error> {
    let uris = super::CertificateInfo::parse(certificate)
        .map(|info| info.uris)
        .unwrap_or_default();
    let mut services = uris
        .iter()
        .filter_map(|uri| tribune_mesh_model::identity::ServiceIdentity::parse(uri));
    if services.any(|service| service.trust_domain.ends_with(".consul")) {
        return Err(rustls::CertificateError::ApplicationVerificationFailure.into());
    }
    Ok(())
}

/// Verifies a server's certificate against the CAs. The server's name is only checked if
/// `verify_server_hostname` is set.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub roots: Arc<RootCertStore>,
    pub verifies_name: bool,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        chain::verify(certificate, intermediates, &self.roots, Role::Server, now)?;
        refuse_service(certificate)?;
        if self.verifies_name {
            verify_server_name(&ParsedCertificate::try_from(&readable(certificate))?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

/// Requires a client to present a certificate from one of the given CAs.
#[derive(Debug)]
pub struct ClientVerifier {
    roots: RootCertStore,
    /// The names of the CAs, which are sent to clients so that they can choose a certificate.
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    is_required: bool,
}

impl ClientVerifier {
    pub fn new(roots: RootCertStore, algorithms: WebPkiSupportedAlgorithms) -> ClientVerifier {
        ClientVerifier {
            subjects: roots.subjects(),
            roots,
            algorithms,
            is_required: true,
        }
    }

    /// Sets whether a certificate is required. If not, a client may also connect without one.
    pub fn with_required(self, is_required: bool) -> ClientVerifier {
        ClientVerifier {
            is_required,
            ..self
        }
    }

    /// True if both verifiers have the same CAs, and treat a client without a certificate alike.
    pub fn is_like(&self, other: &ClientVerifier) -> bool {
        self.roots.roots == other.roots.roots && self.is_required == other.is_required
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        chain::verify(certificate, intermediates, &self.roots, Role::Client, now)?;
        refuse_service(certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}

/// Lets the TLS handshake succeed with any client certificate, or with none, so that the
/// certificate can be verified afterwards. It is used in two places:
///
/// - On the server port, the peer announces the kind of connection after the handshake, for example
///   Raft or a client agent's requests. `PortTls::admit` then verifies the certificate by the rules
///   for that kind.
/// - Client agents connect to each other with self-signed certificates. After the handshake, each
///   side presents a statement in which a server vouches for its certificate.
#[derive(Debug)]
pub struct LaterVerifier {
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for LaterVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}

impl ServerCertVerifier for LaterVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _ocsp_response: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

/// A function that accepts or refuses a certificate, given the rest of its chain and the time.
type Check =
    dyn Fn(&CertificateDer<'_>, &[CertificateDer<'_>], UnixTime) -> Result<(), Error> + Send + Sync;

/// A rustls verifier for either end of a TLS handshake. It requires the peer to present a
/// certificate, and leaves it to the function `check` to decide whether that certificate is
/// trusted.
pub struct CheckVerifier {
    check: Box<Check>,
    /// True if a server that is dialled by a host name must have a certificate for that name.
    verifies_host_names: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CheckVerifier {
    pub fn new(check: Box<Check>) -> Arc<CheckVerifier> {
        let verifies_host_names = false;
        CheckVerifier::build(check, verifies_host_names)
    }

    /// Creates a verifier like `new`, which also requires a server that is dialled by host name to
    /// have a certificate for that name.
    pub fn with_host_names(check: Box<Check>) -> Arc<CheckVerifier> {
        let verifies_host_names = true;
        CheckVerifier::build(check, verifies_host_names)
    }

    fn build(check: Box<Check>, verifies_host_names: bool) -> Arc<CheckVerifier> {
        Arc::new(CheckVerifier {
            check,
            verifies_host_names,
            algorithms: tribune_client::tls::provider().signature_verification_algorithms,
        })
    }
}

impl fmt::Debug for CheckVerifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("CheckVerifier")
            .field("verifies_host_names", &self.verifies_host_names)
            .field("algorithms", &self.algorithms)
            .finish_non_exhaustive()
    }
}

impl ClientCertVerifier for CheckVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        (self.check)(leaf, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}

impl ServerCertVerifier for CheckVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.check)(leaf, intermediates, now)?;
        if self.verifies_host_names && matches!(name, ServerName::DnsName(_)) {
            verify_server_name(&ParsedCertificate::try_from(&readable(leaf))?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}
