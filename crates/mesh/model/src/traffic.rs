//! The response of `/v1/connect/traffic`. Consul has no such route.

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
    /// The services of the pairs, as far as they are registered.
    #[serde(default)]
    pub services: BTreeMap<String, TrafficService>,
    /// Only in the response about one service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<RoutedCaller>,
    #[serde(flatten)]
    pub span: Option<HistorySpan>,
}

/// A caller that asks for the service, and whose calls are counted at others.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RoutedCaller {
    pub source: String,
    /// In this datacenter.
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

/// The time that the history of the pairs covers, in seconds since 1970.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HistorySpan {
    #[serde(rename = "Now")]
    pub now_s: u64,
    #[serde(rename = "Since")]
    pub since_s: u64,
    /// The length of each point.
    #[serde(rename = "Step")]
    pub step_s: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TrafficService {
    /// With its sidecars.
    pub status: Health,
    pub kind: String,
    /// True if at least one of its proxies is known to report the calls that arrive.
    pub is_counted: bool,
    /// None if no agent speaks for its proxies.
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

/// Why the TCP connections of a pair fail, given the cause that the leader has. None if they are
/// only denied.
pub fn cause_over_tcp(reported: FailureCause, verdict: Verdict) -> Option<FailureCause> {
    match reported {
        // An earlier proxy names no cause, so the leader assumes error responses. TCP has none:
        // such a proxy counts an error when it cannot connect to its application.
        FailureCause::ErrorResponses => Some(FailureCause::ApplicationDown),
        // To its caller, the denial of an earlier proxy looks like a broken connection.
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
    /// That of the destination, if it is another one.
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
    /// The name of the one that decides; empty for the default policy.
    pub intention: String,
    #[serde(flatten)]
    pub failure: Option<PairFailure>,
    #[serde(flatten)]
    pub history: Option<PairHistory>,
}

/// The calls of a pair fail right now.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PairFailure {
    /// As in RFC 3339.
    pub failing_since: String,
    pub cause: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PairHistory {
    pub hour: CallFigures,
    /// Steps without calls are left out.
    pub points: Vec<CallPoint>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CallPoint {
    /// The start of its step, in seconds since 1970.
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
