//! The response of `/v1/connect/traffic`, an endpoint that Consul does not have. It shows which
//! services of the mesh call which, with statistics for each pair of caller and destination.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tribune_api::listing::Health;
use tribune_state::mesh_traffic::{CallSummary, FailureCause};

use crate::intention::Verdict;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Traffic {
    /// Whether a call is allowed if no intention (a rule on who may call whom) applies to it.
    pub default_action: Verdict,
    pub pairs: Vec<TrafficPair>,
    /// The services whose list of callers is incomplete, because the limit on tracked
    /// caller-destination pairs was reached. If this contains `*`, any service may be affected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incomplete: Vec<String>,
    /// Details of each service that appears in this response as a caller or a destination, by name.
    /// Services that are not registered are omitted.
    #[serde(default)]
    pub services: BTreeMap<String, TrafficService>,
    /// The callers that address the service named in the API request, but whose calls the mesh
    /// redirects to other services. This list is only present if the API request asks about a
    /// single service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<RoutedCaller>,
    #[serde(flatten)]
    pub span: Option<HistorySpan>,
}

/// A caller that asks for one service, but is routed to other services. The traffic statistics
/// count its calls under the services that receive them.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RoutedCaller {
    pub source: String,
    /// The services in this datacenter that receive the calls from `source`.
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
    /// True if the traffic statistics include calls to this service. That requires at least one of
    /// its proxies to send its agent statistics about incoming calls. If this is false, the service
    /// may have callers that the statistics do not show.
    pub is_counted: bool,
    /// Whether all, some or none of the service's proxies report traffic statistics. `None` if none
    /// of their agents has announced this information.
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

/// Returns the most likely cause of failed TCP connections between two services. `reported` is the
/// cause in the proxies' traffic statistics, and `verdict` says whether intentions allow the
/// connections. Older versions of the proxy record too little detail, so `reported` can be
/// misleading for them.
///
/// Returns `None` if the connections were closed because an intention denies them, which does not
/// count as a failure.
pub fn cause_over_tcp(reported: FailureCause, verdict: Verdict) -> Option<FailureCause> {
    match reported {
        // Older versions of the proxy report errors without giving a cause, and the traffic
        // statistics list those errors as `ErrorResponses`. But TCP has no error responses. For
        // TCP, those versions report an error when the destination's proxy cannot connect to its
        // application.
        FailureCause::ErrorResponses => Some(FailureCause::ApplicationDown),
        // Older versions of the proxy deny a call by closing the connection, which the caller
        // reports as broken. If an intention denies the call, that is not a failure.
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
    /// True if one of the source's proxies is configured with a route to the destination.
    #[serde(rename = "Declared")]
    pub is_declared: bool,
    /// True if a call from the source has actually reached one of the destination's proxies, and
    /// was allowed.
    #[serde(rename = "Observed")]
    pub is_observed: bool,
    /// The statistics of the last minute.
    #[serde(flatten)]
    pub minute: CallFigures,
    /// Whether these calls are allowed.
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
    /// How the calls fail, in English.
    pub cause: String,
    /// The cause as a code, for programs. An older agent does not send it.
    #[serde(default)]
    pub cause_code: Option<CallFailure>,
}

/// How calls in the mesh fail. This is the public form of [`FailureCause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CallFailure {
    NoInstance,
    AtLimit,
    Unreachable,
    Timeout,
    Broken,
    ApplicationDown,
    ErrorResponses,
    /// A failure that only a later version knows.
    #[serde(other)]
    Other,
}

impl From<FailureCause> for CallFailure {
    fn from(cause: FailureCause) -> CallFailure {
        match cause {
            FailureCause::NoInstance => CallFailure::NoInstance,
            FailureCause::AtLimit => CallFailure::AtLimit,
            FailureCause::Unreachable => CallFailure::Unreachable,
            FailureCause::Timeout => CallFailure::Timeout,
            FailureCause::Broken => CallFailure::Broken,
            FailureCause::ApplicationDown => CallFailure::ApplicationDown,
            FailureCause::ErrorResponses => CallFailure::ErrorResponses,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PairHistory {
    /// The statistics of the last hour.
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
    /// The number of requests, including failed ones but not denied ones.
    pub requests: u64,
    pub errors: u64,
    pub denied: u64,
    /// The median latency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p50_ms: Option<f64>,
    /// The 99th percentile of the latency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p99_ms: Option<f64>,
}

impl From<CallSummary> for CallFigures {
    fn from(summary: CallSummary) -> CallFigures {
        let CallSummary {
            requests,
            errors,
            denied,
            p50_us,
            p99_us,
        } = summary;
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
