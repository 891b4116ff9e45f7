//! Starts, reloads and stops an agent. It connects the crates that do the work, and runs the
//! watches, `sync` blocks and load balancers, which are clients of its API. It also registers the
//! services of the configuration, and serves xDS over gRPC.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod bootstrap_entries;
mod cluster_role;
mod configured_services;
mod configured_syncs;
mod coordinate;
mod copies;
mod data_dir;
mod file_watch;
mod gauges;
mod in_place;
mod listeners;
pub mod load_balancers;
mod mesh;
mod preflight;
mod readiness;
mod registries;
mod reload;
mod rlimit;
mod run;
mod sampling;
mod sd_notify;
mod self_checks;
mod signals;
mod tasks;
mod threads;
mod watch_handlers;
mod xds_server;

pub use self::preflight::{check_balancer_files, preflight};
pub use self::run::{AgentExit, run, run_embedded};
