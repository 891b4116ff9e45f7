//! One agent: its HTTP API, DNS, UI and watches. `run` connects all parts.

#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::string_slice))]

mod access;
mod backup;
mod client_slots;
mod coordinate;
mod data;
pub mod dns;
mod file_watch;
mod host;
pub mod http;
mod joining;
mod listeners;
pub mod load_balancers;
mod local_services;
mod log;
mod login;
mod own_cluster;
mod participant;
mod pool;
mod profile;
mod readiness;
mod reload;
pub mod rlimit;
mod run;
mod sd_notify;
mod self_registration;
mod signals;
mod sync;
pub mod telemetry;
mod threads;
mod tls;
mod ui;
mod wan_pool;
mod watches;

pub use tribune_runtime::disk::private_file;
pub use tribune_runtime::server::{node_accessor, recovery};
pub use tribune_runtime::tls as certificates;
pub use tribune_state::backup::tokens::NEW_NODE_POLICY;

pub use self::host::resolver::use_built_in_resolver;
pub use self::log::Log;
pub use self::run::run;
pub use self::self_registration::Build;
pub use self::tls::try_certificates;

/// Why the agent cannot start, reload or go on: a text for its operator.
type Failure = Box<dyn std::error::Error + Send + Sync>;
