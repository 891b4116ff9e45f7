//! The service mesh: its CA, discovery chains, defaults and gateways.

pub mod ca;
pub mod chain;
pub mod defaults;
pub mod gateway;

/// The most names in one request for the intentions that match them.
pub const NAMES_MAX: usize = 256;
