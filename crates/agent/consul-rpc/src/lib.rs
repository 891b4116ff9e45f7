//! Serves Consul's client agents on the server port, in the protocol of `consul-wire`.
//!
//! Each method becomes a command or a query of the cluster, or a request to a route of the HTTP
//! API. To add a method, write a function in a module of `methods/`, and add a row to the
//! `METHODS` table of that module.
//! Invariant: a call runs with its own token, never with one of this server's tokens.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod audit;
mod connections;
mod context;
mod dispatch;
mod methods;
mod route;
mod table;

pub use self::connections::serve;
use self::context::Context;
pub use self::context::Peer;
pub use self::dispatch::{Request, method_names};
