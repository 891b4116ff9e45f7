//! Tracks which services of the mesh call each other, and how those calls fare. A pair is one
//! source and one destination. The destination's proxy counts the calls that arrive, and repeats
//! its list of callers each minute, so that a new leader learns them again. The source's proxy adds
//! the calls that got no response, and its counts are used if the destination does not report.
//!
//! Each report is added to three sliding windows: `recent`, which shows whether calls are failing
//! now, and `minute` and `hour`, which are shown to users. A `Series<STEP_S, STEPS>` is a window of
//! `STEPS` intervals of `STEP_S` seconds each. `Counts` defines the counters of both proxies.

mod failures;
mod pairs;
mod series;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::mesh_traffic::{
    CallHistory, CallReport, Calls, FailureCause, Latencies, PairCalls, PairList, PairSelection,
};

use self::failures::{Failures, Observation};
use self::pairs::{Pair, Pairs};
use self::series::{Counts, Series, Tally};

/// The memory for the call history, which is enough for an hour of about 1,500 busy pairs of
/// services. Beyond this limit, the oldest minutes are dropped.
const CALL_HISTORY_BYTES_MAX: usize = 32 << 20;
/// Once the call statistics of the last minute use this much memory, no more latencies are added to
/// them. Call counts are still added, since their size is bounded by the limit on pairs of calling
/// and called services.
const MINUTE_BYTES_MAX: usize = 16 << 20;
/// A call history has one data point per minute if it covers at most this many pairs of calling and
/// called services. With more pairs, each point covers several minutes.
const PAIRS_BY_MINUTE_MAX: u64 = 250;
/// The time within which a proxy is expected to report again while calls keep failing. It reports
/// every two seconds, so this leaves a margin for delays.
const ERRORS_REPEAT_WITHIN: Duration = Duration::from_secs(5);
/// The time within which a proxy of an older Tribune version is expected to report again while
/// calls keep failing. Those proxies report only every ten seconds.
const OLD_PROXY_ERRORS_REPEAT_WITHIN: Duration = Duration::from_secs(12);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);
const NO_LATENCIES: Option<&Latencies> = None;

/// The call statistics of the mesh, which only the leader holds.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pairs: Pairs,
    /// The recent call failures, for each pair of a calling and a called service that has had any.
    failures: SortedMap<Arc<Pair>, Failures>,
    /// The call counts of the last eleven seconds. That is long enough to include a report from
    /// every proxy that has traffic.
    recent: Series<1, 11>,
    /// The call counts of the last minute.
    minute: Series<10, 6>,
    /// The call counts of the last hour. Unlike `recent` and `minute`, this series uses wall-clock
    /// time, because its times are shown to users.
    hour: Series<60, 60>,
    /// The time at which this server became the leader.
    leader_since: Duration,
    /// The wall time, in seconds, up to which the oldest minutes of `hour` were dropped to save
    /// memory. It is used to tell users how far back the statistics go.
    dropped_until_s: u64,
    next_cleanup: Duration,
}

/// The time by the replica's clock, and by the wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    pub now: Duration,
    pub wall_ms: u64,
}

impl ClockReading {
    fn wall_s(self) -> u64 {
        self.wall_ms / 1000
    }
}

impl Traffic {
    pub fn new(now: Duration) -> Traffic {
        Traffic {
            leader_since: now,
            ..Traffic::default()
        }
    }

    pub fn add(&mut self, at: ClockReading, report: &CallReport) {
        self.add_report(at, report, ERRORS_REPEAT_WITHIN);
    }

    /// Adds the call counts that a proxy has sent in the format of older Tribune versions.
    pub fn add_counts(&mut self, at: ClockReading, destination: &str, sources: &[(String, Calls)]) {
        let report = CallReport::of_counts(destination, sources);
        self.add_report(at, &report, OLD_PROXY_ERRORS_REPEAT_WITHIN);
    }

    fn add_report(&mut self, at: ClockReading, report: &CallReport, repeats_within: Duration) {
        self.advance(at);
        self.add_received(at, report, repeats_within);
        self.add_sent(at, report, repeats_within);
        self.trim_history(CALL_HISTORY_BYTES_MAX);
    }

    /// Adds the calls that the reporting proxy has received from other services.
    fn add_received(&mut self, at: ClockReading, report: &CallReport, repeats_within: Duration) {
        // `pairs_max` limits the total number of stored pairs of services. Once it is reached,
        // further callers of `report.service` are counted together under the name `*`.
        let pairs_max = self.pairs.room_for(&report.service);
        for received in &report.received {
            let calls = &received.calls;
            let pair = Pair::local(&report.service, &received.source);
            let pair = self
                .pairs
                .receive(at.now, pair, pairs_max, calls.was_allowed);
            let observation = Observation {
                counts: Counts {
                    received: calls.requests,
                    error_responses: calls.errors,
                    late_errors: received.late_errors,
                    denied: calls.denied,
                    ..Counts::default()
                },
                cause: received.cause.unwrap_or(FailureCause::ErrorResponses),
                repeats_within,
            };
            self.count(at, pair, &observation, Some(&received.latencies));
        }
    }

    /// Adds the calls that the reporting proxy has sent to other services.
    fn add_sent(&mut self, at: ClockReading, report: &CallReport, repeats_within: Duration) {
        for sent in &report.sent {
            let pair = Pair {
                datacenter: sent.datacenter.clone(),
                ..Pair::local(&sent.destination, &report.service)
            };
            // If the leader has no room to track another pair of services, both names in the
            // returned pair are `*`.
            let pair = self.pairs.send(at.now, pair);
            let observation = Observation {
                counts: Counts {
                    sent: sent.calls,
                    // The proxies at both ends of a call count an error response. Store the
                    // caller's count in a field of its own, `returned_errors`, so that the error is
                    // not counted twice.
                    returned_errors: sent.error_responses,
                    unreached: sent.unreached,
                    unanswered: sent.unanswered,
                    ..Counts::default()
                },
                cause: sent.cause.unwrap_or(FailureCause::ErrorResponses),
                repeats_within,
            };
            self.count(at, pair, &observation, NO_LATENCIES);
        }
    }

    /// Drops the oldest minutes of `hour` until it needs at most `bytes_max` bytes.
    fn trim_history(&mut self, bytes_max: usize) {
        while self.hour.bytes() > bytes_max
            && let Some(end_s) = self.hour.drop_oldest()
        {
            self.dropped_until_s = end_s;
        }
    }

    /// Adds the calls from one service to another to the statistics for the last seconds, the last
    /// minute and the last hour. Also updates whether those calls count as failing.
    fn count(
        &mut self,
        at: ClockReading,
        pair: Arc<Pair>,
        observation: &Observation,
        latencies: Option<&Latencies>,
    ) {
        let counts = observation.counts;
        if counts == Counts::default() && latencies.is_none_or(Latencies::is_empty) {
            return;
        }
        let minute_latencies = if self.minute.bytes() < MINUTE_BYTES_MAX {
            latencies
        } else {
            None
        };
        self.recent
            .add(at.now.as_secs(), &pair, counts, NO_LATENCIES);
        self.minute
            .add(at.now.as_secs(), &pair, counts, minute_latencies);
        self.hour.add(at.wall_s(), &pair, counts, latencies);
        self.update_failures(at, pair, observation);
    }

    /// Updates whether the calls from one service to another count as failing.
    fn update_failures(&mut self, at: ClockReading, pair: Arc<Pair>, observation: &Observation) {
        let counts = observation.counts;
        if counts.errors() == 0 && !self.failures.contains_key(&pair) {
            return;
        }
        let recent = self.recent.total(&pair).counts;
        // Both proxies report an error response, but the called service's proxy knows more about
        // the cause. So ignore a report of the caller that only echoes such errors.
        let caller_saw_only_error_responses =
            counts.returned_errors == counts.errors() && counts.returned_errors > 0;
        let destination_reported_errors = recent.error_responses > 0;
        let is_echo = caller_saw_only_error_responses && destination_reported_errors;
        if !is_echo {
            self.failures
                .entry(pair)
                .or_default()
                .observe(at, observation, recent);
        }
    }

    /// Drops the call counts that have become too old. Periodically also forgets old failures, and
    /// pairs of services that no proxy has reported for a long time.
    fn advance(&mut self, at: ClockReading) {
        self.recent.advance(at.now.as_secs());
        self.minute.advance(at.now.as_secs());
        self.hour.advance(at.wall_s());
        if at.now >= self.next_cleanup {
            self.next_cleanup = at.now + CLEANUP_INTERVAL;
            self.pairs.forget_silent(at.now);
            self.failures
                .retain(|_, failures| !failures.is_over(at.now));
        }
    }

    /// Returns the call statistics for each pair of a calling and a called service that matches
    /// `selection`. The history of the last hour is included only if `selection` names one service.
    pub fn list(&mut self, at: ClockReading, selection: &PairSelection) -> PairList {
        self.advance(at);
        let failing = |pair: &Pair| self.failures.get(pair)?.current(at.now);
        let selected = self.pairs.select(|pair| match selection {
            PairSelection::All => true,
            PairSelection::Service(name) => pair.involves(name),
            PairSelection::Failing => {
                failing(pair).is_some() || self.minute.total(pair).counts.denied > 0
            }
        });
        let minutes_per_point = (selected.len() as u64).div_ceil(PAIRS_BY_MINUTE_MAX).max(1);
        let step_s = 60 * minutes_per_point;
        let has_history = matches!(selection, PairSelection::Service(_));
        let pairs = selected.into_iter().map(|(pair, sighting)| PairCalls {
            destination: pair.destination.clone(),
            datacenter: pair.datacenter.clone(),
            source: pair.source.clone(),
            is_received: sighting.is_reported(at.now),
            was_allowed: sighting.was_allowed,
            minute: self.minute.total(pair).summary(),
            failing: failing(pair),
            hour: has_history.then(|| self.history(pair, step_s).into()),
        });

        PairList {
            pairs: pairs.collect(),
            is_filtered: false,
            now_s: at.wall_s(),
            since_s: self.history_start_s(at),
            step_s,
        }
    }

    /// Returns the wall time, in seconds, since which the leader has statistics on the calls
    /// between services. That is about an hour ago. It is later if this server has been the leader
    /// for less than an hour, or had to drop old statistics to save memory.
    fn history_start_s(&self, at: ClockReading) -> u64 {
        let now_s = at.wall_s();
        let led_for_s = at.now.saturating_sub(self.leader_since).as_secs();
        // Call counts are kept for at most 59 whole minutes, plus the current minute.
        let window_s = 59 * 60 + now_s % 60;
        let recorded_for_s = led_for_s.min(window_s);
        let recorded_since_s = now_s.saturating_sub(recorded_for_s);
        // Cap `dropped_until_s` at the present, because it lies in the future if the wall clock has
        // been set back.
        let kept_since_s = self.dropped_until_s.min(now_s);
        recorded_since_s.max(kept_since_s)
    }

    /// Returns the last hour's statistics on the calls from `pair.source` to `pair.destination`,
    /// with one data point for every `step_s` seconds.
    fn history(&self, pair: &Pair, step_s: u64) -> CallHistory {
        let mut points = SortedMap::<u64, Tally>::new();
        for (start_s, tally) in self.hour.steps(pair) {
            let point_start_s = start_s - start_s % step_s;
            points.entry(point_start_s).or_default().add(tally);
        }
        let mut total = Tally::default();
        for tally in points.values() {
            total.add(tally);
        }
        let points = points
            .iter()
            .map(|(start_s, tally)| (*start_s, tally.summary()));
        CallHistory {
            total: total.summary(),
            points: points.collect(),
        }
    }

    /// Returns the calls of the last minute to services in this datacenter, as (called service,
    /// calling service, counts). Older versions of Tribune expect this format.
    pub fn list_counts(&mut self, at: ClockReading) -> Vec<(String, String, Calls)> {
        let mut counts = Vec::new();
        for pair in self.list(at, &PairSelection::All).pairs {
            let is_to_other_datacenter = !pair.datacenter.is_empty();
            if is_to_other_datacenter {
                continue;
            }
            let calls = Calls {
                requests: pair.minute.requests,
                errors: pair.minute.errors,
                denied: pair.minute.denied,
                was_allowed: pair.was_allowed,
            };
            counts.push((pair.destination, pair.source, calls));
        }
        counts
    }
}
