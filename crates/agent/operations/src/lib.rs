//! The operations of an agent that do not depend on a protocol, by noun. Each takes typed
//! arguments, checks them, and returns a typed result. The HTTP API and Consul's RPC decode the
//! request before it, and encode the result after it.
//!
//! Most errors are an `HttpError` in every protocol, because its status says what kind it is.
//! Invariant: no function here reads a request or writes a response.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod catalog;
pub mod coordinate;
pub mod join;
pub mod keyring;
pub mod mesh;
pub mod prepared_query;
pub mod session;
pub mod txn;
pub mod validation;
