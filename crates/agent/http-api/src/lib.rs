//! What all routes of the HTTP API share: the request, its options, errors, caches, and the rules
//! that `dispatch` applies before and after a handler. The audit lines of requests and the latest
//! user events are here too. `http-endpoints` has the routes themselves.
//!
//! Invariant: every request to a /v1 route passes `dispatch`.

#![deny(clippy::indexing_slicing, clippy::string_slice)]
#![allow(
    clippy::manual_async_fn,
    reason = "a declared `Send` is proved only once: ADR 42"
)]

pub mod access;
pub mod api;
pub mod audit_lines;
pub mod call;
pub mod convert;
pub mod dispatch;
pub mod error;
pub mod feed_request;
pub mod filter;
pub mod front_doors;
pub mod lookup;
pub mod lookup_outcomes;
pub mod meta;
pub mod options;
pub mod outcome_reports;
pub mod read_both;
pub mod relay;
pub mod route;
pub mod serve_ui;
pub mod silent_proxies;
pub mod user_events;

pub use self::api::Api;
pub use self::audit_lines::{AuditedRequest, audit_xds};
pub use self::call::{Call, json_body};
pub use self::dispatch::answer;
pub use self::error::HttpError;
pub use self::meta::{FILTERED, INDEX};
pub use crate::dispatch::api_handle::ApiHandle;
