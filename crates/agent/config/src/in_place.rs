//! The files by which `tribune migrate` hands the data directory of a Consul server to Tribune.

/// While this file exists in a Consul server's data directory, Consul refuses to start.
pub const FENCE_FILE: &str = "raft/peers.json";
