//! Certificates, and TLS between agents. The settings come from the agent, which reads the files.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod authority;
pub mod built_in;
mod certificate;
mod fault;
pub mod keys;
mod port;
pub mod signatures;
mod trial;
mod verifiers;

pub use self::authority::{Authority, AuthorityError, LeafSpec, LeafUse, PemPair, RootSpec};
pub use self::certificate::{CertificateInfo, OwnCertificate, key_id, server_name};
pub use self::fault::TlsFault;
pub use self::port::{PeerRole, PortTls, PortTlsSettings, Purpose};
pub use self::trial::trial;
pub use self::verifiers::{CheckVerifier, ClientVerifier, LaterVerifier};
