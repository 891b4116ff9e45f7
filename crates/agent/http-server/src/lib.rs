//! An HTTP server that follows the rules of Go's server for connections, paths, parameters, bodies
//! and responses. It knows nothing about routes, which are in `http-api` and `http-endpoints`.
//!
//! Invariant: whatever bytes a client sends, it gets a response or a closed connection, within
//! limits on time and memory.

#![deny(clippy::indexing_slicing, clippy::string_slice)]
#![allow(
    clippy::manual_async_fn,
    reason = "a declared `Send` is proved only once: ADR 42"
)]

pub mod body;
pub mod clients;
pub mod encode;
pub mod header_reuse;
pub mod listen;
pub mod memory;
pub mod mux;
pub mod pages;
pub mod params;
pub mod reply;
pub mod server;
pub mod stream;
pub mod threads;

pub use self::listen::{HandshakeError, Listener, Tls};
pub use self::reply::Reply;
pub use self::server::{HangUp, LostConnection, Server, ServerLimits, Service};
pub use self::threads::ConnectionThreads;
