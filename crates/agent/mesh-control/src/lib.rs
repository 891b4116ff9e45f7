//! An agent's part of the mesh: it gets the certificates of its services, and keeps its proxies up
//! to date. `tribune-mesh-control-core` makes the decisions, and this crate does the IO for it.
//!
//! Invariant: this crate reaches the servers only through `Cluster`, and knows nothing about HTTP
//! or xDS.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod control;
pub mod direct;
mod entry_waits;
mod error;
mod instances;
pub mod leaves;
pub mod memory;
pub mod roster;
mod topics;
pub mod updater;

pub use self::control::{MeshControl, MeshMemory, MeshSettings};
pub use self::error::ControlError;
