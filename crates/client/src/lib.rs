//! A Rust client for Tribune, and for any agent that serves Consul's HTTP API. Start with
//! [`Client::from_env`]. The client supports HTTP, HTTPS and Unix sockets, and runs on tokio.
//! Between requests, it keeps only open connections and the instances of a [`BalancedService`].
//!
//! HTTPS uses the crypto provider that the program has installed in rustls, or else a built-in one.
//! On processors without the ADX or AES instructions, the built-in provider supports only TLS 1.3.
//! To reach older servers from such a processor, install a provider or enable the `ring` feature.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]
// Users embed this crate's types in their own types, and need to derive `Debug` for them.
#![warn(missing_debug_implementations)]

// In these modules, a request method with a large JSON type is `#[inline]` if Tribune's commands do
// not call it. Its encoder and decoder are then compiled only into the programs that do call it.
mod acl;
pub mod agent;
pub mod balanced;
mod call;
pub mod catalog;
mod client;
mod config;
mod connection;
pub mod coordinate;
mod download;
mod error;
pub mod event;
#[cfg(test)]
mod fake;
pub mod feed;
pub mod health;
pub mod kv;
pub mod lock;
pub mod monitor;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod raw;
pub mod session;
pub mod snapshot;
pub mod status;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod tls;
pub mod txn;
mod variables;
mod watch;

/// The JSON types of the API.
pub use tribune_api as api;

pub use self::acl::Acl;
pub use self::balanced::{BalancedService, Failure};
pub use self::call::{Answer, Meta, Read, WAIT_DEFAULT, Write};
pub use self::client::Client;
pub use self::config::{ADDRESS_DEFAULT, Config, Timeouts, Token, token_file};
pub use self::connection::proxy::Proxies;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub use self::connection::{outside, race, wire};
pub use self::download::Download;
pub use self::error::{Cause, Error, ErrorKind, io_text};
pub use self::lock::{Lock, LockGuard};
pub use self::session::KeepAlive;
#[doc(inline)]
pub use self::tls::TlsFiles;
pub use self::watch::Watch;

#[cfg(doctest)]
#[doc = include_str!(concat!("../", env!("CARGO_PKG_README")))]
struct Readme;
