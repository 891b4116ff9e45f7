//! Compares the host and the path of a request with a rule, for balancers, sidecars and gateways.

pub mod host;
pub mod path;
pub mod url;
