//! Simulates three datacenters with lost, slow and one-way links between them. Their servers run
//! the followers and the reconciler of the crate `federation`, while clients write everywhere, and
//! an operator promotes, restores, rolls back, wipes, settles and makes mistakes.
//!
//! The log of each is always committed: the other worlds test consensus.

mod calls;
mod clients;
mod datacenter;
mod faults;
mod following;
mod ledger;
mod link;
mod logins;
mod nemesis;
mod network;
mod operator;
mod promises;
mod promoting;
mod reconciling;
mod rows;
mod rules;
mod serving;
pub mod setup;
pub mod world;
