//! The protocol of Consul's server port: its encoding, its replies and errors, and the limits of
//! its streams and memory. `consul-rpc` accepts the connections and implements the methods.
//!
//! The recordings of the protocol are in `testdata/` of `consul-rpc`. The tests and the fuzzer of
//! [`msgpack`] use those recordings, so they are in that crate too.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod error;
pub mod legacy_rules;
pub mod memory;
pub mod messages;
pub mod msgpack;
pub mod options;
pub mod reply;
pub mod socket;
pub mod streams;
pub mod warnings;

pub use self::error::RpcError;
pub use self::reply::{QueryMeta, Reply};
