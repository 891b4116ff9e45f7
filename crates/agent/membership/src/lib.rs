//! The agent's part in the gossip pool of its datacenter, in which agents find each other and
//! notice who has failed.
//!
//! With `ports.serf_lan = -1` the pool has only this agent.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod certificate_refusals;
pub mod clock_offset;
pub mod consul_agents;
pub mod free_space;
mod gossip_keys;
pub mod joining;
mod lan_pool;
pub mod own_cluster;
mod own_tags;
pub mod pool_marks;
pub mod refused_agents;
mod remembered_agents;
mod removed_datacenters;
pub mod self_registration;
pub mod served_agents;
mod stepping_back;
pub mod unanswered_calls;
mod wan_clusters;
pub mod wan_pool;

pub use crate::gossip_keys::{keyring, keyring_file};
pub use crate::joining::JoinError;
pub use crate::lan_pool::LanPool;
