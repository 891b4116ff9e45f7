//! Drives the core with threads, a disk, clocks and randomness.
//!
//! It makes no decision that the core can make, because the simulator cannot test it.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod background;
pub mod client_agent;
pub mod clock;
pub mod cluster;
pub mod disk;
pub mod entropy;
pub mod export;
pub mod federation;
pub mod feed;
pub mod gossip;
pub mod local;
pub mod login;
pub mod metrics;
pub mod promotion;
mod rpc;
pub mod server;
pub mod server_call;
pub mod shared;
pub mod task;
#[cfg(test)]
mod test_log;
pub mod tls;

pub use self::cluster::Cluster;
pub use self::federation::Federation;
pub use self::local::Local;
pub use self::rpc::{PortAccess, RpcConfig};
