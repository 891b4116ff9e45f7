//! The decisions of load balancing: which route matches a request, which instance gets it, and what
//! its outcome says about that instance. `tribune-balancer` carries the requests.
//!
//! The instances come from the caller, which follows the catalog.
//! Invariant: this crate has no clock, socket or randomness of its own.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod fault;
pub mod latency;
pub mod limits;
pub mod matcher;
pub mod request_lines;
pub mod retry_budget;
#[cfg(feature = "settings")]
pub mod route;
pub mod selection;
#[cfg(feature = "settings")]
pub mod settings;
pub mod target;

pub use self::selection::{Policy, Selection};
#[cfg(feature = "settings")]
pub use self::settings::{LoadBalancer, SettingsError};
pub use self::target::{Instance, Target};
