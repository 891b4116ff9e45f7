//! Simulates the CAs of three datacenters with the crate `mesh-ca-rotation`. An operator rotates
//! roots, changes the life of certificates, promotes and restores, while datacenters are cut off,
//! stop, or have a wrong clock. Proxies always reach each other, so they must accept every valid
//! leaf.
//!
//! Each datacenter is one server whose log is always committed, and a signature is only the number
//! of a key.

mod certificates;
mod datacenter;
mod nemesis;
mod operator;
mod rules;
mod servers;
mod world;

pub use self::world::World;
