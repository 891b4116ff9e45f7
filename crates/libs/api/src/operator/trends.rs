//! The JSON types of the measurements that a server keeps for the last hour. Consul has no such
//! routes.
//! Times are seconds since 1970 on that server's clock, and points are sorted oldest first.

use serde::{Deserialize, Serialize};

/// The response of `operator/trend`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ClusterTrend {
    /// The name of the server that took the measurements.
    pub server: String,
    pub now: u64,
    pub points: Vec<ClusterPoint>,
}

/// The measurements of the interval that ends at `time`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ClusterPoint {
    pub time: u64,
    /// The rate of new Raft log entries, including those that the servers write themselves.
    pub writes_per_second: f64,
    /// The mean time from appending an entry to applying it. `None` if there were no writes.
    pub commit_ms: Option<f64>,
    /// The number of Raft terms that began in the interval.
    pub elections: u64,
    pub has_leader: bool,
    /// How full the server's disk is. `None` if the server stores nothing on disk.
    pub disk_used_percent: Option<f64>,
}

/// The response of `health/trend/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceTrend {
    pub now: u64,
    /// The oldest known instance counts, followed by one point for each change.
    pub points: Vec<ServicePoint>,
}

/// The number of instances of a service from `time` until the next point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServicePoint {
    pub time: u64,
    /// The number of instances whose own checks and node checks all pass.
    pub passing: u32,
    pub total: u32,
}
