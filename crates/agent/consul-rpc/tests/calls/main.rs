//! Calls to the methods of a server in memory, and the encoding of their arguments and replies.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests count as tests"
)]

mod acl;
mod budgets;
mod catalog;
mod codec;
mod config_entry;
mod connect_ca;
mod discovery_chain;
mod gateway;
mod intention;
mod kv;
mod malformed;
mod newer_agents;
mod properties;
mod recordings;
mod restores;
mod server;

// `properties` is also part of the fuzzer, which has the codec at this path.
use tribune_consul_wire::msgpack;
