//! The commands that run an agent or a part of one, or check its configuration.

#![forbid(unsafe_code)]

pub mod agent;
pub mod demo;
pub mod lb;
pub mod validate;
