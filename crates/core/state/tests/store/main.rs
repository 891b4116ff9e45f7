//! Tests of the state through its public items, with one module for each noun.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests count as tests"
)]

mod acl;
mod age;
mod backup;
mod catalog;
mod config_entry;
mod coordinate;
mod encoding;
mod feed;
mod filter;
mod history;
mod listing;
mod prepared_query;
mod properties;
mod push;
mod query;
mod session;
mod support;
mod system;
mod txn;
