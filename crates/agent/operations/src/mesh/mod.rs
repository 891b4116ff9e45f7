//! The service mesh: its CA, discovery chains, defaults and gateways.

pub mod ca;
pub mod chain;
pub mod defaults;
pub mod gateway;

/// The most service names for which one request may look up the matching intentions.
pub const NAMES_MAX: usize = 256;
