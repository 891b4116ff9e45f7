//! The HTTP API: one table of routes, handlers in `endpoints/`, and the rules all routes share.
//! It decides nothing about replicated data: a handler makes a command or a query, and prints the
//! answer. `wire/` handles bytes, connections and paths.
//! Invariant: every request to a /v1 route passes `dispatch`, which applies the shared rules.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod access;
pub mod api;
mod audit_notes;
mod call;
mod dispatch;
pub mod endpoints;
mod error;
mod filter;
mod lookup;
pub mod mesh;
mod meta;
mod options;
pub mod pages;
mod profile;
pub mod relay;
pub mod route;
mod routes;
#[cfg(test)]
mod tests;
pub mod ui;
pub mod wire;

pub use self::api::Api;
pub use self::call::{Call, json_body};
pub use self::dispatch::answer;
pub use self::dispatch::audit::audit_xds;
pub use self::dispatch::handle::ApiHandle;
pub use self::error::HttpError;
pub use self::meta::{FILTERED, INDEX};
pub use self::routes::ROUTES;
pub use self::wire::listen::{Listener, Tls};
pub use self::wire::reply::Reply;
pub use self::wire::{Server, ServerLimits};
