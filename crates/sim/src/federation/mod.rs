//! Simulates three datacenters with lost, slow and one-way links between them. Each passes writes
//! on to the others, and two copy the tokens and some keys of the first, which may lose its data.
//!
//! The log of each is always committed: the other worlds test consensus.

mod link;
mod site;
pub mod world;
