//! What proxies report about calls in the mesh, and what the leader makes of it. None of this is
//! replicated. The types cross the wire, so variants are appended, and fields never change.

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use super::Latencies;

/// Fewer calls that fail or are denied are never trouble.
pub const BAD_CALLS_MIN: u64 = 3;

/// Counts the requests from one service to another. With TCP, a connection counts as a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calls {
    pub requests: u64,
    pub errors: u64,
    pub denied: u64,
    /// True if one was allowed at any time.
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
    /// A report in the form that earlier versions send.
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

    /// The part that earlier versions understand: the counts by source.
    pub fn counts(&self) -> Vec<(String, Calls)> {
        self.received
            .iter()
            .map(|received| (received.source.clone(), received.calls))
            .collect()
    }
}

/// The calls of one source, as the proxy of their destination saw them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedCalls {
    pub source: String,
    pub calls: Calls,
    /// How many of the errors the caller's proxy counts too: it had given up before, or it
    /// saw the response break.
    pub late_errors: u64,
    /// Up to the head of each response. Empty for TCP.
    pub latencies: Latencies,
    /// Why the proxy last had no response to pass on.
    pub cause: Option<FailureCause>,
}

/// The calls to one destination, as the proxy of their source saw them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentCalls {
    pub destination: String,
    /// That of the destination. The agent clears the name of its own.
    pub datacenter: String,
    /// With those that failed.
    pub calls: u64,
    /// They stand in if the proxy of the destination does not report, as without a valid token.
    pub error_responses: u64,
    /// The calls that never arrived, so the destination has not counted them.
    pub unreached: u64,
    /// The calls that were sent and got no whole response. They are requests at the destination.
    pub unanswered: u64,
    /// Of the last failure.
    pub cause: Option<FailureCause>,
}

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
    /// The web UI translates these texts.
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

/// Which pairs of services a reader wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum PairSelection {
    All,
    /// Those with this service at either end, each with its last hour.
    Service(String),
    /// Those whose calls fail right now, or with a denied call in the last minute.
    Failing,
}

/// Times are in seconds since 1970, by the clock of the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct PairList {
    /// By destination and source.
    pub pairs: Vec<PairCalls>,
    /// True if access control left pairs out.
    pub is_filtered: bool,
    pub now_s: u64,
    /// The start of what the leader has of the last hour.
    pub since_s: u64,
    /// The time that each point covers.
    pub step_s: u64,
}

/// The calls from one service to another. A wildcard stands for those beyond the leader's limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct PairCalls {
    pub destination: String,
    /// That of the destination; empty for the own one.
    pub datacenter: String,
    pub source: String,
    /// True if a proxy of the destination has reported the pair.
    pub is_received: bool,
    /// True if one of those has allowed a call at any time.
    pub was_allowed: bool,
    pub minute: CallSummary,
    pub failing: Option<Failing>,
    pub hour: Option<Box<CallHistory>>,
}

impl PairCalls {
    /// False if it has latencies, which only responses have, or is counted in another datacenter.
    pub fn may_be_tcp(&self) -> bool {
        self.datacenter.is_empty() && self.minute.p50_us.is_none()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct CallSummary {
    /// With the failed ones, and without the denied ones.
    pub requests: u64,
    pub errors: u64,
    pub denied: u64,
    pub p50_us: Option<u32>,
    pub p99_us: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Failing {
    /// In milliseconds since 1970.
    pub since_ms: u64,
    pub cause: FailureCause,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct CallHistory {
    pub total: CallSummary,
    /// By the start of each step that had calls.
    pub points: Vec<(u64, CallSummary)>,
}
