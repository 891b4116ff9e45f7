//! Simulates an agent that keeps three sidecars up to date with the crate `mesh-control-core`,
//! while intentions change, tokens are deleted, services are deregistered, and processes and links
//! fail. Calls to the sidecars show whether each has what it should.
//!
//! The log of the servers is always committed, and a certificate is only the time when it expires.

mod agent;
mod nemesis;
mod proxy;
mod rules;
mod servers;
pub mod world;
