//! The routes of the HTTP API, and their handlers, grouped by resource. To add an endpoint, write a
//! handler function, add a row to `routes.rs`, and describe the endpoint in `openapi/`.
//!
//! A handler makes no decisions about replicated data: it builds a command or a query, and encodes
//! the answer. Handlers are therefore tested by sending requests, in `tests/requests/`. This crate
//! has no unit tests, because they would compile every handler a second time. Logic that needs unit
//! tests belongs in `http-api` or `operations`.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod acl;
pub mod agent;
pub mod any_node;
pub mod catalog;
pub mod coordinate;
pub mod event;
pub mod feed;
mod folded_health;
pub mod health;
pub mod internal_ui;
pub mod kv;
mod last_contact;
pub mod list;
pub mod load_balancers;
pub mod mesh;
mod openapi;
pub mod operator;
pub mod prepared_query;
mod routes;
pub mod session;
pub mod status;
pub mod txn;
pub mod unsupported;

pub use self::routes::ROUTES;
