//! A server: a thread for the replica, a thread for the log, and the handle for requests.
//!
//! The HTTP API and DNS use the handle through [`tribune_cluster::Cluster`].

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod access;
mod calls;
mod client_agents;
mod connections;
pub mod copies;
mod data_dir;
mod datacenters;
mod disk_thread;
mod driver;
mod exports;
mod failure;
mod handle;
mod identity;
pub(crate) mod jobs;
pub mod log_mark;
pub mod mesh;
mod meter;
mod metrics;
mod new_log;
pub mod recovery;
mod requests;
mod shared;
mod start;
#[cfg(test)]
mod tests;
mod tunnel;
mod turns;

pub use self::calls::{BackupRequest, CallSettings, node_accessor, trends_of};
pub use self::client_agents::accepted::ClientConnections;
pub use self::connections::RpcConfig;
pub use self::data_dir::{DataDir, DataDirError, DataDirOptions, DirMonitor};
pub use self::failure::ServerFailure;
pub use self::handle::Server;
pub use self::identity::{Identity, IdentityError};
pub use self::new_log::leave_log;
pub use self::start::{NewCluster, ServerConfig, ServerControl, ServerError, start};
