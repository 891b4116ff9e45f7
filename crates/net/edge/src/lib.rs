//! The front door: runs a table of routes on the balancer. Its caller opens the ports and reads the
//! catalog.
//!
//! Invariants: a table is published only when the backends of its routes have their instances. A
//! request takes no lock that a change of the table holds.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod backends;
mod config;
mod edge;
mod exchange;
mod forwarded;
mod passage;
mod plan;
mod port;
mod recorder;
mod session;
mod shared;
mod split;
mod steps;
mod sticky;
#[cfg(test)]
mod tests;
mod tls;
mod trailers;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use self::backends::{Feed, SharedRow, Source};
pub use self::config::{Config, ConfigError, MeshTls};
pub use self::edge::Edge;
pub use self::shared::Challenges;
pub use self::tls::{TlsSetupError, lifetime_until_expiry};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
