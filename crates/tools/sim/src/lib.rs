//! The simulator: runs a server or an agent on a simulated disk and clock, with simulated clients
//! and faults, and checks rules that must always hold. The same seed produces the same events.
//!
//! It runs production code: of a server the replica, the log with its recovery, snapshots, the
//! state and the blocking queries; of an agent its core. Where the shell uses threads and tasks, it
//! uses events. [`server`], [`pool`], [`feed`], [`push`], [`federation`], [`mesh`], [`roots`]
//! and [`agent`] contain the kinds of world, the other modules serve all. See docs/simulation.md.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a tool tells its user"
)]

pub mod agent;
pub mod federation;
pub mod feed;
pub mod gossip_node;
pub mod mesh;
pub mod pool;
pub mod push;
pub mod queue;
pub mod report;
pub mod rng;
pub mod roots;
pub mod run;
pub mod scenario;
pub mod seeds;
pub mod server;
pub mod simulated;
pub mod stats;
pub mod stepped_disk;
pub mod trace;
pub mod violation;
pub mod workload;
