//! The world of an agent: its core with a simulated disk and clock, the catalog, the targets of its
//! checks, clients, external writers, faults and rules.

pub mod client;
pub mod cluster;
pub mod cluster_state;
pub mod desired;
pub mod driver;
pub mod effects;
pub mod external_writers;
pub mod invariants;
pub mod judge;
pub mod machine;
pub mod model;
pub mod nemesis;
pub mod process;
pub mod process_state;
pub mod setup;
pub mod targets;
pub mod world;
