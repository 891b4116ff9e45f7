//! Simulates the history of keys and pushes: an operator who writes, pushes and undoes, a leader
//! that judges the steps, and nodes that apply keys to files and report. Reads lag, steps of an
//! update fail, nodes crash, reports get lost, and the leader changes. A naive model keeps every
//! state of the keys.
//!
//! The log is always committed: the other worlds test consensus.

mod log;
pub(crate) mod model;
mod node;
mod operator;
mod past;
mod safety;
pub mod world;
