//! An agent's part of the mesh: it gets the certificates of its services, and keeps its proxies up
//! to date. `tribune-mesh-control-core` makes the decisions, and this crate does the IO for it.
//!
//! Invariant: this crate reaches the servers only through `Cluster`, and knows nothing about HTTP
//! or xDS.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod absence_waits;
mod call_outcomes;
mod control;
pub mod direct;
mod entry_waits;
mod error;
pub mod inspection;
mod instances;
pub mod leaves;
pub mod memory;
mod proxy_outcomes;
mod questions;
pub mod roster;
mod topics;
pub mod updater;
mod wait_table;

pub use self::control::{MeshControl, MeshMemory, MeshSettings};
pub use self::error::ControlError;
