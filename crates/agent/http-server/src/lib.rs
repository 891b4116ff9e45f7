//! The HTTP protocol with the rules of Go's server: connections, paths, parameters, bodies,
//! answers.
//! It knows no route: `http-api` and `http-endpoints` have those.
//! Invariant: whatever bytes a client sends, it gets an answer or a closed connection, within
//! limits.

#![deny(clippy::indexing_slicing, clippy::string_slice)]
#![allow(
    clippy::manual_async_fn,
    reason = "a declared `Send` is proved only once: ADR 42"
)]

pub mod body;
pub mod clients;
pub mod encode;
pub mod listen;
pub mod memory;
pub mod mux;
pub mod pages;
pub mod params;
pub mod reply;
pub mod server;
pub mod stream;

pub use self::listen::{Listener, Tls};
pub use self::reply::Reply;
pub use self::server::{HangUp, Server, ServerLimits, Service};
