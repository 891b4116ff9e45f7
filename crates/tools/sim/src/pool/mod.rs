//! Simulates a gossip pool with servers that do not belong together: one cluster's servers, empty
//! ones, some that return without data or at another address, and other clusters' servers. Clients
//! write through client agents.
//!
//! Disks work, and messages arrive. The other worlds have those faults.

pub mod driver;
pub mod gossip;
pub mod machine;
pub mod nemesis;
pub mod process;
pub mod rules;
pub mod setup;
pub mod world;
