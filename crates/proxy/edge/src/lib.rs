//! The edge proxy, or front door: serves clients from a table of routes, on top of the balancer.
//! The caller of this crate opens the ports and reads the catalog.
//!
//! Invariants: a table is published only when the backends of its routes have their instances. A
//! request never takes a lock that is held while the table changes.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod accept;
mod backends;
mod chain;
mod config;
mod edge;
mod exchange;
mod fallback;
mod forwarded;
mod handler;
mod middlewares;
mod plan;
mod port;
mod probe;
mod recorder;
mod session;
mod shared;
mod split;
mod sticky;
#[cfg(test)]
mod tests;
mod tls;
mod traffic;
mod trailers;
mod transports;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use self::backends::{CatalogWatch, SharedRow, Source};
pub use self::config::{Config, ConfigError, MeshTls};
pub use self::edge::Edge;
pub use self::shared::Challenges;
pub use self::tls::{TlsSetupError, lifetime_until_expiry};
pub use self::traffic::RouteTraffic;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
