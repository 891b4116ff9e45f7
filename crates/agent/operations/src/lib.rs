//! The operations of an agent that do not depend on a protocol, with one module per subject. Each
//! takes typed arguments, validates them, and returns a typed result. The HTTP API and Consul's RPC
//! protocol decode the request before an operation, and encode the result after it.
//!
//! Most errors are an `HttpError` in every protocol, because its status classifies the error.
//! Invariant: no function here reads a request or writes a response.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod agentless;
pub mod catalog;
pub mod coordinate;
pub mod join;
pub mod keyring;
pub mod mesh;
pub mod prepared_query;
pub mod session;
pub mod txn;
pub mod validation;
