//! The commands for operators of a cluster: members, servers, datacenters, backups, keys and
//! certificates.

#![forbid(unsafe_code)]

pub mod agent_control;
pub mod debug;
pub mod event;
pub mod members;
pub mod monitor;
pub mod mute;
pub mod operator;
pub mod recover;
pub mod setup_and_keys;
pub mod snapshot;
pub mod status;
