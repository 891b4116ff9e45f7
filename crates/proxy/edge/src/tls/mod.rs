//! TLS between clients and an edge proxy: the server's settings, the handshake, and the checks of
//! client certificates.

mod clients;
mod expiry;
mod handshake;
mod server;
mod subject;
mod uncovered;

pub use self::expiry::lifetime_until_expiry;
pub(crate) use self::handshake::{Handshake, check_client, needs_certificate};
pub use self::server::TlsSetupError;
pub(crate) use self::server::{ACME_PROTOCOL, PreparedTls, ServerTls, challenge_config};
pub(crate) use self::uncovered::UncoveredHosts;
