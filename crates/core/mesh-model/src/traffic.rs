//! The response of `/v1/connect/traffic`, an endpoint that Consul does not have.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tribune_api::listing::Health;
use tribune_state::connect::{CallSummary, FailureCause};

use crate::intention::Verdict;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Traffic {
    pub default_action: Verdict,
    pub pairs: Vec<TrafficPair>,
    /// The services with more callers than were counted. `*` stands for any service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incomplete: Vec<String>,
    /// Details of the services that appear in `pairs`. Services that are not registered are
    /// omitted.
    #[serde(default)]
    pub services: BTreeMap<String, TrafficService>,
    /// The callers whose calls to the requested service are routed to other services. Only a
    /// response about a single service contains this list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<RoutedCaller>,
    #[serde(flatten)]
    pub span: Option<HistorySpan>,
}

/// A caller whose calls to a service are routed to other services, and are counted there.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RoutedCaller {
    pub source: String,
    /// The services in this datacenter to which the calls are routed.
    pub targets: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_targets: Vec<RemoteTarget>,
}

/// A service in another datacenter.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RemoteTarget {
    pub service: String,
    pub datacenter: String,
}

/// The period that the traffic history covers. Points in time are in seconds since 1970.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HistorySpan {
    #[serde(rename = "Now")]
    pub now_s: u64,
    #[serde(rename = "Since")]
    pub since_s: u64,
    /// The length of the interval that each point of the history covers, in seconds.
    #[serde(rename = "Step")]
    pub step_s: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TrafficService {
    /// The health of the service, including that of its sidecars.
    pub status: Health,
    pub kind: String,
    /// True if at least one of the service's proxies is known to report incoming calls.
    pub is_counted: bool,
    /// How many of the service's proxies report their calls, or `None` if no agent has said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reporting: Option<Reporting>,
}

/// How many of the running proxies of a service report their calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reporting {
    #[serde(rename = "all")]
    Complete,
    #[serde(rename = "some")]
    Partial,
    #[serde(rename = "none")]
    Silent,
}

/// Returns why the TCP connections between two services fail, given the cause that the leader has
/// recorded. Returns `None` if the connections are merely denied by an intention.
pub fn cause_over_tcp(reported: FailureCause, verdict: Verdict) -> Option<FailureCause> {
    match reported {
        // A proxy of an earlier version reports no cause, so the leader assumes error
        // responses. TCP has no responses, and such a proxy counts an error when it cannot
        // connect to its application.
        FailureCause::ErrorResponses => Some(FailureCause::ApplicationDown),
        // When a proxy of an earlier version denies a call, the caller sees only a broken
        // connection.
        FailureCause::Broken if verdict == Verdict::Deny => None,
        cause => Some(cause),
    }
}

/// The calls from one service to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TrafficPair {
    pub source: String,
    pub destination: String,
    /// The datacenter of the destination, or empty if the destination is in this datacenter.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub datacenter: String,
    /// True if the plan of one of the source's proxies leads to the destination.
    #[serde(rename = "Declared")]
    pub is_declared: bool,
    /// True if a proxy of the destination has allowed a call.
    #[serde(rename = "Observed")]
    pub is_observed: bool,
    #[serde(flatten)]
    pub minute: CallFigures,
    pub action: Verdict,
    /// The name of the intention that decides on these calls; empty if the default policy decides.
    pub intention: String,
    #[serde(flatten)]
    pub failure: Option<PairFailure>,
    #[serde(flatten)]
    pub history: Option<PairHistory>,
}

/// Describes an ongoing failure of the calls from one service to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PairFailure {
    /// When the calls started to fail, as an RFC 3339 timestamp.
    pub failing_since: String,
    pub cause: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PairHistory {
    pub hour: CallFigures,
    /// One point for each interval of the history. Intervals without calls are omitted.
    pub points: Vec<CallPoint>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CallPoint {
    /// The start of the interval that this point covers, in seconds since 1970.
    #[serde(rename = "Time")]
    pub time_s: u64,
    #[serde(flatten)]
    pub figures: CallFigures,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CallFigures {
    pub requests: u64,
    pub errors: u64,
    pub denied: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p50_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p99_ms: Option<f64>,
}

impl From<CallSummary> for CallFigures {
    fn from(
        CallSummary {
            requests,
            errors,
            denied,
            p50_us,
            p99_us,
        }: CallSummary,
    ) -> CallFigures {
        let ms = |us: u32| f64::from(us) / 1000.0;
        CallFigures {
            requests,
            errors,
            denied,
            p50_ms: p50_us.map(ms),
            p99_ms: p99_us.map(ms),
        }
    }
}
