//! The HTTP protocol with the rules of Go's server: connections, paths, parameters, bodies,
//! answers.
//! The parent module has the routes and their handlers.
//! Invariant: whatever bytes a client sends, it gets an answer or a closed connection, within
//! limits.

pub mod body;
pub mod clients;
pub(crate) mod encode;
pub mod listen;
pub mod memory;
pub mod mux;
pub mod params;
pub mod reply;
pub mod server;
pub mod stream;

pub use self::server::{HangUp, Server, ServerLimits, Service};
