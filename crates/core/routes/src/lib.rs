//! The routes of a front door, which is a load balancer that faces the public. This crate reads
//! routes from the balancer's settings and from the tags of services, and finds the route for a
//! request. Handling the request is the job of `tribune-edge`.
//!
//! Invariant: the same settings and the same catalog give the same routes on every balancer.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod explain;
pub mod inquiry;
pub mod model;
pub mod probe;
pub mod report;
pub mod settings;
pub mod table;
pub mod tags;
