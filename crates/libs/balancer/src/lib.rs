//! Load balancing: selects an instance of a service for each request, learns from the outcome, and
//! forwards requests over HTTP or TCP.
//!
//! The instances come from the caller, which follows the catalog. `selection` decides and has no
//! clock, socket or randomness of its own; `proxy` carries requests. Without the feature `proxy`,
//! the crate only decides, for programs that send their requests themselves.
//!
//! All decision logic lives in `tribune-balancer-core`. Crates that run no proxy depend on that
//! crate directly, so that a change in this one does not rebuild them.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

#[cfg(feature = "proxy")]
pub mod proxy;

pub use tribune_balancer_core::{
    Instance, Policy, Selection, Target, latency, retry_budget, selection, target,
};
#[cfg(feature = "proxy")]
pub use tribune_balancer_core::{LoadBalancer, SettingsError, request_lines, route, settings};
#[cfg(feature = "rules")]
pub use tribune_balancer_core::{limits, matcher};
#[cfg(feature = "proxy")]
pub use tribune_os::net::{rounds, short_write};
