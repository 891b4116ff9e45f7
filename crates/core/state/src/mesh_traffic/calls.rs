//! The reports that proxies send about calls in the mesh, and the statistics that the leader
//! derives from them. None of this data is replicated. The types are sent over the network, so
//! variants are only appended, and fields never change.

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use super::Latencies;

/// The minimum number of failed or denied calls before they are reported as a problem.
pub const BAD_CALLS_MIN: u64 = 3;

/// Counts the requests from one service to another. With TCP, a connection counts as a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calls {
    pub requests: u64,
    pub errors: u64,
    /// The number of requests that the destination's proxy did not allow.
    pub denied: u64,
    /// True if the proxy has ever allowed a request between the two services.
    pub was_allowed: bool,
}

/// What one proxy has counted for one of its services since its last report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallReport {
    pub service: String,
    pub received: Vec<ReceivedCalls>,
    pub sent: Vec<SentCalls>,
}

impl CallReport {
    /// Builds a report from only the numbers of calls that `service` received from each calling
    /// service. Older versions of Tribune send nothing more than that.
    pub fn of_counts(service: &str, sources: &[(String, Calls)]) -> CallReport {
        let received = sources.iter().map(|(source, calls)| ReceivedCalls {
            source: source.clone(),
            calls: *calls,
            ..ReceivedCalls::default()
        });
        CallReport {
            service: service.to_owned(),
            received: received.collect(),
            sent: Vec::new(),
        }
    }

    /// Returns the numbers of calls received from each calling service. This is the only part of a
    /// `CallReport` that older versions of Tribune understand.
    pub fn counts(&self) -> Vec<(String, Calls)> {
        self.received
            .iter()
            .map(|received| (received.source.clone(), received.calls))
            .collect()
    }
}

/// The calls from one source service, as the destination's proxy saw them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedCalls {
    pub source: String,
    pub calls: Calls,
    /// How many of the errors in `calls.errors` the caller's proxy also counts in
    /// `SentCalls::unanswered`, because it had already given up on the call or saw the response
    /// break off. The leader receives the reports of both proxies, and uses this number to avoid
    /// counting an error twice.
    pub late_errors: u64,
    /// The time until the headers of each response arrived. The histogram is empty for TCP.
    pub latencies: Latencies,
    /// The most recent cause of a failure that the destination's proxy has recorded, such as a
    /// timeout.
    pub cause: Option<FailureCause>,
}

/// The calls to one destination service, as the source's proxy saw them.
///
/// `calls` is the total. A failed call is also in exactly one of `error_responses`, `unreached` and
/// `unanswered`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentCalls {
    pub destination: String,
    /// The datacenter of the destination. The agent clears this field for its own datacenter.
    pub datacenter: String,
    /// The number of calls that were made to the destination service, including those that failed.
    pub calls: u64,
    /// The number of error responses that the calling service received. The leader normally takes
    /// error counts from the destination's proxy. It uses this number if that proxy sends no
    /// reports, for example because it lacks a valid token.
    pub error_responses: u64,
    /// The number of calls that never reached the destination service's proxy. They are missing
    /// from the counts which that proxy reports.
    pub unreached: u64,
    /// The number of calls that the calling service's proxy sent to the destination's proxy, but
    /// for which it got no complete response. The destination's proxy normally counts these calls
    /// as received, so the leader must not add them to the number of requests again.
    pub unanswered: u64,
    /// The cause of the most recent failure.
    pub cause: Option<FailureCause>,
}

/// The reason why a call in the mesh failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FailureCause {
    NoInstance,
    AtLimit,
    /// The connection or its TLS handshake failed.
    Unreachable,
    Timeout,
    Broken,
    ApplicationDown,
    ErrorResponses,
}

impl FailureCause {
    /// Describes the cause for people.
    pub fn text(self) -> &'static str {
        match self {
            FailureCause::NoInstance => "no healthy instance",
            FailureCause::AtLimit => "all instances are at their limit of requests",
            FailureCause::Unreachable => "cannot connect to an instance",
            FailureCause::Timeout => "no response in time",
            FailureCause::Broken => "the connection broke",
            FailureCause::ApplicationDown => "its proxy cannot reach the application",
            FailureCause::ErrorResponses => "the service responds with errors",
        }
    }
}

/// Selects the pairs of source and destination services for which a reader wants statistics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum PairSelection {
    All,
    /// Selects the statistics for all calls from or to this service, including their history over
    /// the last hour.
    Service(String),
    /// Selects each pair of calling and called service whose calls are failing right now, or that
    /// had a call denied in the last minute.
    Failing,
}

/// The call statistics for the pairs of services that a reader has asked for with a
/// `PairSelection`. Times are in seconds since 1970, according to the leader's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct PairList {
    /// The statistics for each pair of calling and called service, ordered by the called service
    /// and then by the caller.
    pub pairs: Vec<PairCalls>,
    /// True if some statistics were omitted because the reader's ACL token may not see their
    /// services.
    pub is_filtered: bool,
    pub now_s: u64,
    /// The start of the period for which the leader has call statistics. It is at most an hour ago.
    pub since_s: u64,
    /// The length of the interval that each point of a `CallHistory` covers.
    pub step_s: u64,
}

/// The calls from one service to another. When the leader reaches its limit of tracked pairs, it
/// counts further services together under a wildcard name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct PairCalls {
    pub destination: String,
    /// The datacenter of the called service, or an empty string for the local datacenter.
    pub datacenter: String,
    pub source: String,
    /// True if a proxy of the `destination` service has reported calls from `source`. If false, the
    /// calls are known only from the caller's side.
    pub is_received: bool,
    /// True if a proxy of the destination has ever allowed a call from the source.
    pub was_allowed: bool,
    /// The totals of the last minute.
    pub minute: CallSummary,
    pub failing: Option<Failing>,
    /// How the calls between these two services developed over the last hour. It is set only if the
    /// request asked about one service (`PairSelection::Service`).
    pub hour: Option<Box<CallHistory>>,
}

impl PairCalls {
    /// Returns true if these calls may be plain TCP connections, because no latencies were measured
    /// for them. Only HTTP responses have latencies.
    ///
    /// Returns false for calls to another datacenter. Their latencies are reported in that
    /// datacenter, so their absence here says nothing.
    pub fn may_be_tcp(&self) -> bool {
        self.datacenter.is_empty() && self.minute.p50_us.is_none()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct CallSummary {
    /// The number of requests, including failed ones but not denied ones.
    pub requests: u64,
    pub errors: u64,
    pub denied: u64,
    /// The median latency in microseconds, or `None` if no latency was measured.
    pub p50_us: Option<u32>,
    /// The 99th percentile of the latency, in microseconds.
    pub p99_us: Option<u32>,
}

/// Says since when, and why, the calls between two services have been failing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Failing {
    /// The time at which the calls started to fail, in milliseconds since 1970.
    pub since_ms: u64,
    pub cause: FailureCause,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct CallHistory {
    pub total: CallSummary,
    /// One point for each interval that had calls: its start in seconds since 1970, and its counts.
    pub points: Vec<(u64, CallSummary)>,
}
