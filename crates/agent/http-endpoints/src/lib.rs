//! The routes of the HTTP API, and their handlers by noun. A new endpoint is a function here, and a
//! row in `routes.rs`.
//!
//! A handler decides nothing about replicated data: it makes a command or a query, and prints the
//! answer. So its tests send requests, and are in `tests/requests/`. This crate has no unit tests,
//! which would compile every handler again: a rule that needs them belongs in `http-api` or
//! `operations`.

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
pub mod list;
pub mod mesh;
pub mod operator;
pub mod prepared_query;
mod routes;
pub mod session;
pub mod status;
pub mod txn;
pub mod unsupported;

pub use self::routes::ROUTES;
