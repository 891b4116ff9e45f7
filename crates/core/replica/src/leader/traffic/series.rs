//! The counts of all pairs of services in the last steps of time.

use std::collections::VecDeque;
use std::sync::Arc;

use tribune_sorted::SortedMap;
use tribune_state::connect::{CallSummary, Latencies};

use super::pairs::Pair;

/// Holds `STEPS` steps of `STEP_S` seconds each, the last of which is under way.
#[derive(Debug, Default)]
pub(super) struct Series<const STEP_S: u64, const STEPS: u64>(VecDeque<Step>);

#[derive(Debug)]
struct Step {
    start_s: u64,
    tallies: SortedMap<Arc<Pair>, Tally>,
    bytes: usize,
}

/// An entry in a map whose chunks are two thirds full.
const TALLY_BYTES: usize = size_of::<(Arc<Pair>, Tally)>() * 3 / 2;

impl<const STEP_S: u64, const STEPS: u64> Series<STEP_S, STEPS> {
    /// Drops the steps that are over, and those that lie ahead because the clock was set back.
    pub fn advance(&mut self, now_s: u64) {
        self.0
            .retain(|step| (step.start_s..step.start_s + STEPS * STEP_S).contains(&now_s));
    }

    pub fn add(&mut self, now_s: u64, pair: &Arc<Pair>, counts: Counts, timed: Option<&Latencies>) {
        let start_s = now_s - now_s % STEP_S;
        if self.0.back().is_none_or(|last| last.start_s != start_s) {
            self.0.push_back(Step {
                start_s,
                tallies: SortedMap::new(),
                bytes: 0,
            });
        }
        let Some(Step { tallies, bytes, .. }) = self.0.back_mut() else {
            return;
        };
        let tally = tallies.entry(pair.clone()).or_insert_with(|| {
            *bytes += TALLY_BYTES;
            Tally::default()
        });
        tally.counts.add(counts);
        if let Some(latencies) = timed {
            *bytes -= tally.latencies.heap_bytes();
            tally.latencies.merge(latencies);
            *bytes += tally.latencies.heap_bytes();
        }
    }

    pub fn bytes(&self) -> usize {
        self.0.iter().map(|step| step.bytes).sum()
    }

    /// Returns the end of the dropped step. The last step always stays.
    pub fn drop_oldest(&mut self) -> Option<u64> {
        let oldest = if self.0.len() > 1 {
            self.0.pop_front()
        } else {
            None
        };
        oldest.map(|step| step.start_s + STEP_S)
    }

    /// The steps in which a pair has calls, each with its start, the oldest first.
    pub fn steps(&self, pair: &Pair) -> impl Iterator<Item = (u64, &Tally)> {
        self.0
            .iter()
            .filter_map(|step| Some((step.start_s, step.tallies.get(pair)?)))
    }

    pub fn total(&self, pair: &Pair) -> Tally {
        let mut total = Tally::default();
        self.steps(pair).for_each(|(_, tally)| total.add(tally));
        total
    }
}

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

/// What the proxies at the two ends of a pair have counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    /// This and the next three are from the destination.
    pub received: u64,
    pub error_responses: u64,
    pub late_errors: u64,
    pub denied: u64,
    /// This and the next three are from the source, which reports only around its failures.
    pub sent: u64,
    pub returned_errors: u64,
    pub unreached: u64,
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

    /// Each call counts once: at its destination if it arrived. The source's own number stands in
    /// if nobody counts there, as with Envoy or in another datacenter.
    pub fn requests(self) -> u64 {
        let is_counted = self.received > 0 || self.denied > 0;
        let arrived = self.received.max(self.failed_at_source());
        arrived
            .saturating_add(self.unreached)
            .max(if is_counted { 0 } else { self.sent })
    }

    /// A call that its source gave up on may still end with an error at its destination, and counts
    /// once. Earlier proxies do not say which errors were late, so the arrived calls cap them.
    pub fn errors(self) -> u64 {
        let arrived = self.received.max(self.unanswered).max(self.error_responses);
        let only_unanswered = self.unanswered.saturating_sub(self.late_errors);
        let failed = self
            .error_responses
            .saturating_add(only_unanswered)
            .min(arrived);
        failed
            .max(self.failed_at_source())
            .saturating_add(self.unreached)
    }

    /// Of the calls that arrived.
    fn failed_at_source(self) -> u64 {
        self.unanswered.saturating_add(self.returned_errors)
    }
}
