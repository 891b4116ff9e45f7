//! The types that describe calls between the services of the mesh: how many there were, how many
//! failed, and how long they took. Only the leader keeps these statistics, in its memory.

mod calls;
mod latency;

pub use self::calls::{
    BAD_CALLS_MIN, CallHistory, CallReport, CallSummary, Calls, Failing, FailureCause, PairCalls,
    PairList, PairSelection, ReceivedCalls, SentCalls,
};
pub use self::latency::Latencies;
