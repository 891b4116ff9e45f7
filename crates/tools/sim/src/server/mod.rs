//! The world of a cluster: servers on simulated disks, clocks and a simulated network, their
//! clients, the faults and the rules.

pub mod addresses;
pub mod agents;
pub mod client;
pub mod driver;
pub mod event;
pub mod faults;
pub mod gossip;
pub mod invariants;
pub mod links;
pub mod lost_data;
pub mod machine;
pub mod model;
pub mod nemesis;
pub mod network;
pub mod oracle;
pub mod process;
pub mod setup;
pub mod trouble;
pub mod world;
pub mod writes;
