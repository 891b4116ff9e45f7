//! Drives the core with threads, a disk, clocks and randomness.
//!
//! It makes no decision that the core can make, because the simulator cannot test it.

#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::string_slice))]

pub mod background;
pub mod ca;
pub mod client_agent;
pub mod clock;
pub mod cluster;
pub mod disk;
pub mod entropy;
pub mod export;
pub mod gossip;
pub mod local;
pub mod login;
pub mod metrics;
mod rpc;
pub mod server;
pub mod shared;
#[cfg(test)]
mod test_log;

pub use self::cluster::Cluster;
pub use self::local::Local;
pub use self::rpc::{PlainText, PortAccess, RpcConfig};
