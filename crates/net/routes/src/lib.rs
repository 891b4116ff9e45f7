//! The routes of a load balancer at the front door: what its settings and the tags of services
//! say, and which route a request takes. It carries no request; `tribune-edge` does.
//!
//! Invariant: the same settings and the same catalog give the same routes on every balancer.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod explain;
pub mod model;
pub mod report;
pub mod settings;
pub mod table;
pub mod tags;
