//! Handles new connections to an edge proxy: the PROXY protocol, the TLS handshake with the client,
//! and the choice between HTTP routing and a TCP route.

mod admission;
mod clients;
mod expiry;
mod handshake;
mod opening;
pub(crate) mod proxy_protocol;
mod server;
mod subject;
mod tcp_session;

pub(crate) use self::admission::PortAdmission;
pub use self::expiry::lifetime_until_expiry;
pub(crate) use self::handshake::{Handshake, check_client};
pub use self::server::TlsSetupError;
pub(crate) use self::server::{PreparedTls, ServerTls};
