//! A Rust client of Tribune, and of any agent with Consul's HTTP API. Start with
//! [`Client::from_env`]. It supports HTTP, HTTPS and unix sockets, and runs on tokio. It keeps no
//! state between requests but open connections, and the instances of a [`BalancedService`].
//!
//! HTTPS uses the provider that the program has installed in rustls, and otherwise one of its own.
//! On processors without the instructions ADX or AES that one has TLS 1.3 only. For older servers,
//! install a provider or enable the feature `ring`.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]
// Programs keep these types in their own, and derive `Debug` for those.
#![warn(missing_debug_implementations)]

// A request with a large JSON type is `#[inline]` if Tribune's own commands do not send it. Only
// the programs that do send it then compile its encoder and its decoder.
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
