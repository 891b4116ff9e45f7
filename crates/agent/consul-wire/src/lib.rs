//! The protocol of Consul's server port: its encoding, its replies and errors, and the limits of
//! its streams and memory. `consul-rpc` accepts the connections, and has the methods.
//!
//! `consul-rpc` also has the recordings of the protocol in `testdata/`, and the tests and the
//! fuzzer of [`msgpack`], which use them.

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
