//! A time series of call counts for all pairs of services, over a fixed number of intervals.
//!
//! A `Series` has one `Step` for each interval, and a step has one `Tally` for each pair. A tally
//! holds latencies and `Counts`, which reconciles what the proxies at the two ends of the calls
//! have counted.

use std::collections::VecDeque;
use std::sync::Arc;

use tribune_sorted::SortedMap;
use tribune_state::mesh_traffic::{CallSummary, Latencies};

use super::pairs::Pair;

/// Holds the call counts of the last `STEPS` intervals (steps) of `STEP_S` seconds each. The newest
/// step is still being filled.
#[derive(Debug, Default)]
pub(super) struct Series<const STEP_S: u64, const STEPS: u64> {
    /// The call counts of each time interval, oldest first. Intervals without calls are left out.
    steps: VecDeque<Step>,
}

/// The calls in one time interval.
#[derive(Debug)]
struct Step {
    start_s: u64,
    tallies: SortedMap<Arc<Pair>, Tally>,
    /// The estimated memory of `tallies`.
    bytes: usize,
}

/// The estimated memory of one entry in `Step::tallies`. The factor assumes that the map's
/// allocations are two thirds full.
const TALLY_BYTES: usize = size_of::<(Arc<Pair>, Tally)>() * 3 / 2;

impl<const STEP_S: u64, const STEPS: u64> Series<STEP_S, STEPS> {
    /// Drops the time intervals that are too old. Also drops those that lie in the future because
    /// the clock was set back.
    pub fn advance(&mut self, now_s: u64) {
        self.steps
            .retain(|step| (step.start_s..step.start_s + STEPS * STEP_S).contains(&now_s));
    }

    /// Adds calls between the two services of `pair` to the time interval that contains `now_s`.
    ///
    /// Call `advance` first. Otherwise, after the clock was set back, this function would append an
    /// earlier interval after a later one.
    pub fn add(
        &mut self,
        now_s: u64,
        pair: &Arc<Pair>,
        counts: Counts,
        latencies: Option<&Latencies>,
    ) {
        let start_s = now_s - now_s % STEP_S;
        if self.steps.back().is_none_or(|last| last.start_s != start_s) {
            self.steps.push_back(Step {
                start_s,
                tallies: SortedMap::new(),
                bytes: 0,
            });
        }
        let Some(Step { tallies, bytes, .. }) = self.steps.back_mut() else {
            return;
        };
        let tally = tallies.entry(pair.clone()).or_insert_with(|| {
            *bytes += TALLY_BYTES;
            Tally::default()
        });
        tally.counts.add(counts);
        if let Some(latencies) = latencies {
            *bytes -= tally.latencies.heap_bytes();
            tally.latencies.merge(latencies);
            *bytes += tally.latencies.heap_bytes();
        }
    }

    pub fn bytes(&self) -> usize {
        self.steps.iter().map(|step| step.bytes).sum()
    }

    /// Drops the counts of the oldest time interval and returns its end time. The newest interval
    /// is always kept.
    pub fn drop_oldest(&mut self) -> Option<u64> {
        if self.steps.len() <= 1 {
            return None;
        }
        let oldest = self.steps.pop_front()?;
        Some(oldest.start_s + STEP_S)
    }

    /// Returns the start time and the call statistics of each time interval that has calls between
    /// the two services of `pair`, oldest first.
    pub fn steps(&self, pair: &Pair) -> impl Iterator<Item = (u64, &Tally)> {
        self.steps
            .iter()
            .filter_map(|step| Some((step.start_s, step.tallies.get(pair)?)))
    }

    pub fn total(&self, pair: &Pair) -> Tally {
        let mut total = Tally::default();
        for (_, tally) in self.steps(pair) {
            total.add(tally);
        }
        total
    }
}

/// The counts and the latencies of some calls.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub counts: Counts,
    latencies: Latencies,
}

impl Tally {
    pub fn add(&mut self, more: &Tally) {
        self.counts.add(more.counts);
        self.latencies.merge(&more.latencies);
    }

    pub fn summary(&self) -> CallSummary {
        CallSummary {
            requests: self.counts.requests(),
            errors: self.counts.errors(),
            denied: self.counts.denied,
            p50_us: self.latencies.percentile_us(50),
            p99_us: self.latencies.percentile_us(99),
        }
    }
}

/// The calls from one service (the source) to another (the destination), as the proxies at both
/// ends have counted them.
///
/// | Fate of a call | The destination counts | The source counts, besides `sent` |
/// |---|---|---|
/// | Success | `received` | |
/// | Error response | `received`, `error_responses` | `returned_errors` |
/// | No complete response | `received` | `unanswered` |
/// | Late error response | `received`, `error_responses`, `late_errors` | `unanswered` |
/// | No arrival | | `unreached` |
///
/// The destination's counts are enough while calls succeed. So the source's proxy reports only
/// while calls are failing or have recently failed, and its counters are otherwise zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    /// The calls that the destination received and allowed.
    pub received: u64,
    /// The number of failed calls, as counted by the destination's proxy. A call fails, for
    /// example, if its response has a 5xx status or a gRPC error.
    pub error_responses: u64,
    /// The failed calls that are counted twice: in `error_responses` by the destination's proxy,
    /// and in `unanswered` by the source's proxy. This happens if the caller had already given up
    /// when the error response was sent, or if it saw the response break off.
    pub late_errors: u64,
    /// The calls that the destination denied. They are not part of `received`.
    pub denied: u64,
    /// The calls that the source made, including those that failed.
    pub sent: u64,
    /// The number of error responses that the source's proxy received.
    pub returned_errors: u64,
    /// The calls that the source attempted, but that never arrived at the destination.
    pub unreached: u64,
    /// The calls that reached the destination, but for which the source's proxy got no complete
    /// response.
    pub unanswered: u64,
}

impl Counts {
    pub fn add(&mut self, more: Counts) {
        self.received = self.received.saturating_add(more.received);
        self.error_responses = self.error_responses.saturating_add(more.error_responses);
        self.late_errors = self.late_errors.saturating_add(more.late_errors);
        self.denied = self.denied.saturating_add(more.denied);
        self.sent = self.sent.saturating_add(more.sent);
        self.returned_errors = self.returned_errors.saturating_add(more.returned_errors);
        self.unreached = self.unreached.saturating_add(more.unreached);
        self.unanswered = self.unanswered.saturating_add(more.unanswered);
    }

    /// Returns the number of calls, counting each call once. A call that arrived is counted at its
    /// destination. The source's count is used if the destination does not report, for example
    /// because it runs Envoy or is in another datacenter.
    pub fn requests(self) -> u64 {
        // The destination may be late in reporting `received`. But a call that the source counts as
        // unanswered, or as answered with an error, must have reached the destination.
        let arrived = self.received.max(self.failed_at_source());
        let requests = arrived.saturating_add(self.unreached);
        // A destination that has reported neither allowed nor denied calls is assumed not to report
        // at all, so fall back on the source's count.
        let destination_reports = self.received > 0 || self.denied > 0;
        if destination_reports {
            requests
        } else {
            requests.max(self.sent)
        }
    }

    /// Returns the number of failed calls, including those that never reached the destination.
    ///
    /// A call normally counts once, even if the proxies of both the calling and the called service
    /// saw it fail. But proxies of older Tribune versions do not say which failures both sides saw,
    /// so some of their failures may count twice.
    pub fn errors(self) -> u64 {
        // `failed_after_arrival` relies on the error count of the destination's proxy, and is too
        // low if that proxy has not reported yet. So use the source proxy's count if that is
        // higher.
        self.failed_after_arrival()
            .max(self.failed_at_source())
            .saturating_add(self.unreached)
    }

    /// The number of calls that reached the destination and then failed, combined from both
    /// proxies.
    ///
    /// Subtracting `late_errors` removes the failures that both proxies have counted. Older proxies
    /// do not report `late_errors`, so the sum is also capped at the calls that arrived.
    fn failed_after_arrival(self) -> u64 {
        // No more calls can fail after arriving than have arrived. `received` counts the arrivals,
        // but may be reported late. Each call in `unanswered` or `error_responses` has arrived too,
        // so take the highest of these three counts as the cap.
        let errors_cap = self.received.max(self.unanswered).max(self.error_responses);
        let only_unanswered = self.unanswered.saturating_sub(self.late_errors);
        self.error_responses
            .saturating_add(only_unanswered)
            .min(errors_cap)
    }

    /// The number of calls that reached the destination and then failed, as counted by the
    /// source's proxy.
    fn failed_at_source(self) -> u64 {
        self.unanswered.saturating_add(self.returned_errors)
    }
}
