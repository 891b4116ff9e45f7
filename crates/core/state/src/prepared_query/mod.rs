//! Prepared queries: stored queries for the healthy instances of a service, with failover to other
//! datacenters. This module stores them and decides what they return; a server runs them.
//!
//! Source: Consul 2.1 documentation, "Prepared Query HTTP API"; recordings query/, random/query*.

mod admit;
mod error;
pub mod execute;
mod read;
mod rows;
mod template;
mod write;

pub(crate) use self::admit::admit;
pub use self::admit::complaint;
pub use self::error::PreparedRefusal;
pub(crate) use self::read::answer;
pub use self::read::{PreparedError, PreparedRead};
pub use self::rows::{PreparedRow, PreparedTables};
pub use self::write::PreparedCommand;
pub(crate) use self::write::{apply, remove_of_session};
