//! A time series of call counts for all pairs of services, over a fixed number of intervals.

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

    /// This series divides time into intervals of `STEP_S` seconds. Adds calls between the two
    /// services of `pair` to the interval that contains `now_s`.
    ///
    /// Call `advance` first. If the clock was set back, it removes the intervals that lie in the
    /// future. Otherwise this function would append an earlier interval after a later one.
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
/// ends have counted them. The first four counters come from the destination, and the last four
/// from the source.
///
/// The destination's counts are enough while calls succeed. So the source's proxy reports only
/// while calls are failing or have recently failed, and its counters are otherwise zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    /// The calls that the destination received and allowed.
    pub received: u64,
    /// The number of failed calls, as counted by the called service's proxy. A call fails, for
    /// example, if its response has a 5xx status or a gRPC error.
    pub error_responses: u64,
    /// The failed calls that are counted twice: in `error_responses` by the called service's proxy,
    /// and in `unanswered` by the caller's proxy. This happens if the caller had already given up
    /// when the error response was sent, or if it saw the response break off.
    pub late_errors: u64,
    /// The calls that the destination denied. They are not part of `received`.
    pub denied: u64,
    /// The calls that the source made, including those that failed.
    pub sent: u64,
    /// The number of error responses that the calling service's proxy received.
    pub returned_errors: u64,
    /// The calls that the source attempted, but that never arrived at the destination.
    pub unreached: u64,
    /// The calls that reached the called service, but for which the caller's proxy got no complete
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
        // Work out how many calls reached the called service. Its proxy reports that number as
        // `received`, but the report may be late. The caller's proxy counts the calls that reached
        // the service and then failed, and at least that many must have arrived. So use the higher
        // of the two counts.
        let arrived = self.received.max(self.failed_at_source());
        let requests = arrived.saturating_add(self.unreached);
        // The count in `requests` is reliable only if the called service's proxy reports to the
        // leader. If that proxy has reported neither allowed nor denied calls, assume that it does
        // not report at all, and fall back on the count of the caller's proxy, `sent`.
        let destination_reports = self.received > 0 || self.denied > 0;
        if destination_reports {
            requests
        } else {
            requests.max(self.sent)
        }
    }

    /// Returns the number of failed calls, including those that never reached the called service.
    ///
    /// A call normally counts once, even if the proxies of both the calling and the called service
    /// saw it fail. But proxies of older Tribune versions do not say which failures both sides saw,
    /// so some of their failures may count twice.
    pub fn errors(self) -> u64 {
        // Count the calls that reached the called service and then failed. The proxies at both ends
        // may have counted the same failure, so cap their sum at `errors_max`, the number of calls
        // that arrived.
        //
        // The called service's proxy reports that number as `received`, but its report may be late.
        // Two other counters are lower bounds for it: the error responses that this proxy sent, and
        // the calls that the caller's proxy delivered without getting a complete response
        // (`unanswered`). Use the highest of these three counters.
        let errors_max = self.received.max(self.unanswered).max(self.error_responses);
        let only_unanswered = self.unanswered.saturating_sub(self.late_errors);
        let failed_after_arrival = self
            .error_responses
            .saturating_add(only_unanswered)
            .min(errors_max);
        // `failed_after_arrival` relies on the called service's proxy, so it is too low if that
        // proxy has not reported its errors. `failed_at_source()` counts the same failures as the
        // caller's proxy saw them. Use the higher of the two, and add the calls that never reached
        // the called service.
        failed_after_arrival
            .max(self.failed_at_source())
            .saturating_add(self.unreached)
    }

    /// The number of calls that reached the called service and then failed, as counted by the
    /// caller's proxy.
    fn failed_at_source(self) -> u64 {
        self.unanswered.saturating_add(self.returned_errors)
    }
}
