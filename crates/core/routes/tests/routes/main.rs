//! From settings and tags to the route of a request. These tests link the library, because a
//! program of unit tests would compile all of it a second time.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests count as tests"
)]

mod dns_challenge;
mod explain;
mod model;
mod settings;
mod table;
mod tags;
