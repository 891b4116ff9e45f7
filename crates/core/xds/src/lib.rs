//! xDS for Envoy and gRPC: turns the plans of the mesh into resources, and decides what each client
//! gets next. The agent does the network IO. See ADR 31.
//!
//! Invariant: every result is a function of its arguments. There is no clock, randomness or IO.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod bootstrap;
#[cfg(test)]
mod every_field;
#[cfg(test)]
mod failover_tests;
#[cfg(test)]
mod gateway_tests;
mod inputs;
mod messages;
mod resources;
mod session;
mod snapshot;
pub mod wire;

pub use self::inputs::Inputs;
pub use self::resources::{DirectClient, of_proxy, of_service};
pub use self::session::{Reaction, Session};
pub use self::snapshot::{ResourceType, Snapshot};
