//! Certificates, and TLS between agents. The settings come from the agent, which reads the files.

mod authority;
pub mod built_in;
mod certificate;
mod fault;
pub mod keys;
pub mod mesh;
mod port;
pub mod signatures;
mod trial;
mod verifiers;

pub use self::authority::{Authority, AuthorityError, LeafSpec, LeafUse, PemPair, RootSpec};
pub use self::certificate::{CertificateInfo, OwnCertificate, key_id, server_name};
pub(crate) use self::fault::TlsFault;
pub(crate) use self::port::{PeerRole, Purpose};
pub use self::port::{PortTls, PortTlsSettings};
pub use self::trial::trial;
pub(crate) use self::verifiers::LaterVerifier;
pub use self::verifiers::{CheckVerifier, ClientVerifier};
