//! Handles a new connection to an edge proxy: reads the PROXY protocol, lets `tls` do the handshake
//! with the client, and chooses between HTTP routing and a TCP route.

mod admission;
mod opening;
pub(crate) mod proxy_protocol;
mod tcp_session;

pub(crate) use self::admission::PortAdmission;
