//! The service mesh: its CA, discovery chains, defaults, gateways, and which proxies report calls.

pub mod ca;
pub mod chain;
pub mod defaults;
pub mod gateway;
pub mod silent_proxies;

/// The most names in one request for the intentions that match them.
pub const NAMES_MAX: usize = 256;
