//! Classifies why TLS between two agents failed, and explains the cause for the logs of both.

use rustls::{AlertDescription as Alert, CertificateError, Error};
use tribune_client::tls::chain::ChainError;

/// Why a TLS connection between agents was refused. The numbers are sent to the peer, so they must
/// never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum TlsFault {
    NoTls = 1,
    NoCertificate = 2,
    OtherCa = 3,
    Expired = 4,
    /// The certificate lacks the name that servers must have.
    NotServer = 5,
    /// The certificate was rejected for a reason that no other variant covers.
    Unusable = 6,
    /// A client agent asks for a certificate, but the servers do not issue any.
    NoAutoEncrypt = 7,
    /// The agents share no TLS version, cipher suite or curve.
    NoCommonSettings = 8,
    /// The certificate's extended key usages do not cover both clients and servers.
    Usage = 9,
    /// The certificate violates the constraints of one of its CAs.
    Constraints = 10,
    /// A key or a signature is weak or not supported.
    Algorithm = 11,
}

impl TlsFault {
    /// Decodes a fault that a peer has sent. An unknown number becomes `Unusable`.
    pub fn of_number(number: u8) -> TlsFault {
        use TlsFault::*;
        let specific_faults = [
            NoTls,
            NoCertificate,
            OtherCa,
            Expired,
            NotServer,
            NoAutoEncrypt,
            NoCommonSettings,
            Usage,
            Constraints,
            Algorithm,
        ];
        specific_faults
            .into_iter()
            .find(|fault| *fault as u8 == number)
            .unwrap_or(Unusable)
    }

    /// Classifies an error of rustls, whether this agent or its peer detected the problem.
    pub fn of(error: &Error) -> Option<TlsFault> {
        use CertificateError::*;
        match ChainError::of(error) {
            Some(ChainError::Constraints) => return Some(TlsFault::Constraints),
            Some(ChainError::WeakKey) => return Some(TlsFault::Algorithm),
            _ => {}
        }
        // `AlertReceived` means that the peer found the problem. Otherwise this agent found it.
        Some(match error {
            Error::InvalidCertificate(
                UnsupportedSignatureAlgorithmContext { .. }
                | UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
            ) => TlsFault::Algorithm,
            Error::InvalidCertificate(InvalidPurpose)
            | Error::AlertReceived(Alert::UnsupportedCertificate) => TlsFault::Usage,
            Error::InvalidCertificate(UnknownIssuer | BadSignature)
            | Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => TlsFault::OtherCa,
            Error::InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYetContext { .. },
            )
            | Error::AlertReceived(Alert::CertificateExpired) => TlsFault::Expired,
            Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })
            | Error::AlertReceived(Alert::BadCertificate) => TlsFault::NotServer,
            Error::NoCertificatesPresented | Error::AlertReceived(Alert::AccessDenied) => {
                TlsFault::NoCertificate
            }
            Error::PeerIncompatible(_)
            | Error::AlertReceived(Alert::ProtocolVersion | Alert::HandshakeFailure) => {
                TlsFault::NoCommonSettings
            }
            Error::InvalidCertificate(_) | Error::AlertReceived(_) => TlsFault::Unusable,
            _ => return None,
        })
    }

    /// Describes the cause and the remedy. `who` is the agent at fault, and `server_name` is the
    /// name that the servers of its datacenter have in their certificates.
    pub fn explain(self, who: &str, server_name: &str) -> String {
        // The name has the form `server.<datacenter>.<domain>`.
        let mut labels = server_name.splitn(3, '.').skip(1);
        let datacenter = labels.next().unwrap_or("");
        let domain = labels.next().unwrap_or("");
        match self {
            TlsFault::NoTls => format!(
                "{who} has no TLS and no certificate, and the server requires both; give it \
                 ca_file, and a certificate or auto_encrypt"
            ),
            TlsFault::NoCertificate => format!(
                "{who} has no certificate; set cert_file and key_file in tls.internal_rpc, or \
                 auto_encrypt on a client agent"
            ),
            TlsFault::OtherCa => format!(
                "the certificate of {who} is from an unknown CA; add that CA to ca_file on the \
                 other side, or add intermediate CAs to cert_file, and reload"
            ),
            TlsFault::Expired => format!(
                "the certificate of {who} has expired or is not valid yet; check the clocks, or \
                 replace it and reload"
            ),
            TlsFault::NotServer => format!(
                "the certificate of {who} lacks the name {server_name}, so it is not a server \
                 certificate; create one with `tribune tls cert create -server -dc={datacenter} \
                 -domain={domain}`"
            ),
            TlsFault::Usage => format!(
                "the certificate of {who} is not meant for both clients and servers; it and its \
                 CAs need the extended key usages serverAuth and clientAuth"
            ),
            TlsFault::Constraints => format!(
                "the certificate of {who} violates the name constraints or basic constraints of \
                 one of its CAs"
            ),
            TlsFault::Algorithm => format!(
                "the certificate of {who} has a key or a signature that is weak or not \
                 supported, such as SHA-1, Ed448, RSA below 2048 bits, or RSA-PSS with a salt that \
                 is not as long as its hash"
            ),
            TlsFault::Unusable => format!(
                "the certificate of {who} or one of its CAs has a field that is not accepted, such \
                 as an unknown critical extension; run `tribune validate` on its machine"
            ),
            TlsFault::NoAutoEncrypt => {
                format!("{who} asks for a certificate; set auto_encrypt.allow_tls on the servers")
            }
            TlsFault::NoCommonSettings => "the two agents have no TLS version, cipher suite or \
                 curve in common; compare their tls.internal_rpc"
                .to_owned(),
        }
    }
}
