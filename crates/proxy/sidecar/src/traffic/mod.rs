//! What the proxy counts and reports about its calls. `counters` has the statistics for the graph
//! of services, and `call_tally` the outcomes for `tribune status`. The `monitor` owns both.

mod call_tally;
pub(crate) mod counters;
pub(crate) mod monitor;
pub(crate) mod outcome;
pub(crate) mod outcome_reports;
