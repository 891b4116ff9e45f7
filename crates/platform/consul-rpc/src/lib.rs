//! Serves Consul's client agents on the server port, in the protocol of Consul's servers.
//!
//! Each method becomes a command or a query of the cluster, or a request to a route of the HTTP
//! API. A new method is a function below `methods/`, and a row in the table of its noun.
//! Invariant: a call runs with its own token, never with one of this server's tokens.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod audit;
mod context;
mod dispatch;
mod error;
mod memory;
mod methods;
mod msgpack;
mod options;
mod port;
mod reply;
mod route;
mod table;
#[cfg(test)]
mod testing;

use self::context::{Context, Peer};
use self::error::RpcError;
pub use self::port::serve;
use self::reply::{QueryMeta, Reply};
