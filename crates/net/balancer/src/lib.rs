//! Load balancing: selects an instance of a service for each request, learns from the outcome, and
//! passes requests on by HTTP or TCP.
//!
//! The instances come from the caller, which follows the catalog. `selection` decides and has no
//! clock, socket or randomness of its own; `proxy` carries requests. Without the feature `proxy`,
//! the crate only decides, for programs that send their requests themselves.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod latency;
#[cfg(feature = "rules")]
pub mod limits;
#[cfg(feature = "rules")]
pub mod matcher;
#[cfg(feature = "proxy")]
pub mod proxy;
#[cfg(feature = "proxy")]
pub mod request_lines;
pub mod retry_budget;
#[cfg(feature = "proxy")]
pub mod rounds;
#[cfg(feature = "proxy")]
pub mod route;
pub mod selection;
#[cfg(feature = "proxy")]
pub mod settings;
#[cfg(feature = "proxy")]
pub mod short_write;
pub mod target;

pub use self::selection::{Policy, Selection};
#[cfg(feature = "proxy")]
pub use self::settings::{LoadBalancer, SettingsError};
pub use self::target::{Instance, Target};
