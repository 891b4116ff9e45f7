//! The protocol of the server port, for both ends of a connection: who may connect, the frames, and
//! the messages between client agents and servers.
//!
//! This crate keeps no connections open. The `server` and `client-agent` crates do that.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod agent_message;
mod authentication;
pub mod dial;
pub mod frame;
pub mod stream;

pub use self::authentication::{
    CERTIFICATES, CLIENT_AGENTS, ConsulConnection, ConsulProtocol, OpenConnection, OtherKey,
    PROTOCOL, PortAccess, ReportedAddresses, Session, TlsRefusal, consul_node_at,
};
pub use self::dial::{ask_once, greet};
pub use self::stream::Stream;
