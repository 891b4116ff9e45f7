//! Tests of a whole server and of its data directory, through the public items of the crate.
//!
//! They reach nearly all of its code. As unit tests, they would compile that code a second time.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests count as tests"
)]

mod data_dir;
mod requests;
