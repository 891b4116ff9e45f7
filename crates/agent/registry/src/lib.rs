//! What the protocols of Eureka and Nacos have in common. See ADR 50.
//!
//! A protocol decodes a request, and runs it through its `Gate`, which applies the agent's rules,
//! writes the audit log and counts the outcome. The request then acts as a `Client`: it writes
//! agentless `instances`, and `reads` the catalog with the client's token.
//!
//! Errors are an `HttpError` in every protocol, because its status classifies the error.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod client;
mod gate;
pub mod http;
pub mod instances;
pub mod lenient;
pub mod listing;
pub mod probes;
pub mod reads;

pub use self::client::Client;
pub use self::gate::{Effect, Gate, Operation};
