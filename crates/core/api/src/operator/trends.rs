//! The JSON types of the last hour, as one server remembers it. Consul has no such routes.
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

/// The interval that ends at `time`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ClusterPoint {
    pub time: u64,
    /// Log entries, including those that the servers write themselves.
    pub writes_per_second: f64,
    /// The mean time from appending an entry to applying it; none without writes.
    pub commit_ms: Option<f64>,
    /// The number of terms that began.
    pub elections: u64,
    pub has_leader: bool,
    /// None if the server stores nothing.
    pub disk_used_percent: Option<f64>,
}

/// The response of `health/trend/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceTrend {
    pub now: u64,
    /// The oldest known counts, and then each change.
    pub points: Vec<ServicePoint>,
}

/// The instances of a service from `time` until the next point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServicePoint {
    pub time: u64,
    /// Those whose own checks and node checks all pass.
    pub passing: u32,
    pub total: u32,
}
