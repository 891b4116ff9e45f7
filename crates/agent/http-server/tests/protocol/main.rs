//! The tests of connections, paths, parameters, bodies and memory budgets. They link the finished
//! library, which unit tests would compile again (ADR 42).

#![allow(clippy::unwrap_used, reason = "helpers of tests count as tests")]

mod body;
mod clients;
mod connections;
mod header_reuse;
mod heads;
mod listen;
mod lost;
mod memory;
mod mux;
mod params;
mod pipe;
mod reply;
mod threads;
