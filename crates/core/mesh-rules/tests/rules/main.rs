//! The decisions of the mesh, on entries that are written as a client would write them.

#![allow(clippy::unwrap_used, reason = "helpers of tests count as tests")]

mod chain;
mod entries;
mod gateway;
mod intention;
mod plan;
mod template;
mod warnings;
mod write;
