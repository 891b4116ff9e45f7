//! Counts calls, and decides when a report about them is due. A call that succeeds takes no lock.
//!
//! Calls update atomic counters: `Counters` for received calls, and `SentCounters` for sent ones.
//! `Incoming` and `Outgoing` read those counters and build the reports, which go to the leader by
//! way of the proxy's agent. `Pace` makes the reports more frequent while calls are failing. A
//! `second` is a time in seconds since the proxy started.
//!
//! Invariant: while there are no calls, the only reports are a reminder about each known caller
//! once a minute.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tribune_mesh_model::inspection::RecentCalls;
use tribune_state::mesh_traffic::{Calls, FailureCause, Latencies, ReceivedCalls, SentCalls};

use crate::traffic::call_tally::CallTally;

/// How often the proxy reports new call counts to its agent, in seconds. It is also the period
/// within which the proxy does not log the same warning twice.
pub(crate) const PERIOD_S: u64 = 10;
/// How often the proxy reports each service that has called it, even if there were no new calls. A
/// newly elected leader learns from these reports which services call which.
pub(crate) const REMINDER_S: u64 = 60;
/// How often the proxy reports its call counts while calls are failing, in seconds. The leader
/// relies on this frequency: it takes a longer silence to mean that the failures have stopped.
const URGENT_PERIOD_S: u64 = 2;
/// If at least this percentage of calls fails, the proxy reports its call counts every
/// `URGENT_PERIOD_S` instead of every `PERIOD_S`.
const URGENT_ERRORS_PERCENT_MIN: u64 = 1;
/// For how many seconds after a failed call the calling proxy reports its calls to that
/// destination. The destination's proxy does not see calls that fail to reach it. Successful calls
/// are included, so that the leader can compute a failure rate.
const AFTER_FAILURE_S: u64 = 60;

/// Counts the calls that one listener of the proxy receives from one calling service for one
/// destination service.
///
/// `requests`, `errors` and `denied` are never reset, because the proxy's metrics show them as
/// running totals. The other fields start again with each report.
pub(crate) struct Counters {
    /// The calls that were allowed. The others are counted in `denied`.
    requests: AtomicU64,
    errors: AtomicU64,
    denied: AtomicU64,
    /// How many calls have failed too late for the caller to get an error response, as when a
    /// response breaks off halfway. The count starts again with each report to the agent.
    late_errors: AtomicU64,
    latencies: [AtomicU32; Latencies::BUCKETS as usize],
    cause: LastCause,
    /// How the calls have ended. Only the inbound listener uses this.
    pub outcomes: CallTally,
}

/// The running totals of a `Counters` at one moment. The difference between two of these gives the
/// `Calls` of a report.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub requests: u64,
    pub errors: u64,
    pub denied: u64,
}

/// True if one of the three counters has left zero between `before` and `now`. The first allowed,
/// failed or denied call from a service is reported to the agent without waiting for the next
/// periodic report.
fn has_first_of_a_kind(before: Counts, now: Counts) -> bool {
    (before.requests == 0 && now.requests > 0)
        || (before.errors == 0 && now.errors > 0)
        || (before.denied == 0 && now.denied > 0)
}

impl Default for Counters {
    fn default() -> Counters {
        Counters {
            requests: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            denied: AtomicU64::new(0),
            late_errors: AtomicU64::new(0),
            latencies: [const { AtomicU32::new(0) }; _],
            cause: LastCause::default(),
            outcomes: CallTally::default(),
        }
    }
}

impl Counters {
    pub fn add_request(&self, is_allowed: bool) {
        let counter = if is_allowed {
            &self.requests
        } else {
            &self.denied
        };
        counter.fetch_add(1, Relaxed);
    }

    pub fn add_error(&self) {
        self.errors.fetch_add(1, Relaxed);
    }

    /// Records that the error that was just passed to `add_error` came too late for an error
    /// response, as when a response breaks off halfway.
    ///
    /// The calling service's proxy sees a broken call then, and reports a failure of its own to the
    /// cluster's leader. The leader subtracts the number recorded here, so that the call counts as
    /// one failure rather than two.
    pub fn add_late_error(&self) {
        self.late_errors.fetch_add(1, Relaxed);
    }

    pub fn note_cause(&self, cause: FailureCause) {
        self.cause.set(cause);
    }

    pub fn add_latency(&self, time: Duration) {
        if let Some(calls) = self.latencies.get(usize::from(Latencies::bucket_of(time))) {
            calls.fetch_add(1, Relaxed);
        }
    }

    pub fn read(&self) -> Counts {
        Counts {
            requests: self.requests.load(Relaxed),
            errors: self.errors.load(Relaxed),
            denied: self.denied.load(Relaxed),
        }
    }

    fn take_latencies(&self) -> Latencies {
        let mut latencies = Latencies::default();
        for (bucket, calls) in (0..).zip(&self.latencies) {
            latencies.add(bucket, calls.swap(0, Relaxed));
        }
        latencies
    }
}

/// Counts the calls that this proxy receives from one service, and tracks how many of them it has
/// already reported to its agent.
#[derive(Default)]
pub(crate) struct Incoming {
    pub counters: Arc<Counters>,
    /// The totals at the time of the last report.
    reported: Counts,
    pace: Pace,
}

impl Incoming {
    /// Returns the calls received from the service `source` since the last report, if a report is
    /// due in this second.
    pub fn report(&mut self, second: u64, source: &str) -> Option<ReceivedCalls> {
        let totals = self.counters.read();
        let before = self.reported;
        let calls = Calls {
            requests: totals.requests - before.requests,
            errors: totals.errors - before.errors,
            denied: totals.denied - before.denied,
            // True if this proxy has allowed any call from `source` since it started. The leader
            // keeps a graph of which services call each other, but only in memory. This flag lets a
            // new leader rebuild the graph, including callers that have not called recently.
            was_allowed: totals.requests > 0,
        };
        let tally = Tally::of_received(&calls);
        let is_period_due = second.is_multiple_of(PERIOD_S) && totals != before;
        let is_reminder_due = second.is_multiple_of(REMINDER_S) && totals != Counts::default();
        let is_due = has_first_of_a_kind(before, totals)
            || self.pace.is_urgent(second, tally)
            || is_period_due
            || is_reminder_due;
        if !is_due {
            return None;
        }

        self.reported = totals;
        self.pace.note_report(second, tally);
        Some(ReceivedCalls {
            source: source.to_owned(),
            calls,
            late_errors: self.counters.late_errors.swap(0, Relaxed),
            latencies: self.counters.take_latencies(),
            cause: self.counters.cause.take(),
        })
    }
}

/// The calls that the proxy has finished to one target in the mesh since its last report. Each
/// call is in exactly one of the counters, and a report (`SentCalls`) resets them all.
#[derive(Default)]
pub(crate) struct SentCounters {
    /// The calls that did not fail.
    answered: AtomicU64,
    /// The calls that the destination answered with an error response. The destination's proxy also
    /// reports these errors to the leader. They have a counter of their own, so that the leader can
    /// avoid counting them twice.
    error_responses: AtomicU64,
    /// The calls that never arrived at the target.
    unreached: AtomicU64,
    /// The calls that were sent, but got no complete response.
    unanswered: AtomicU64,
    cause: LastCause,
    /// The calls that have failed since the last one that did not. A report does not reset this.
    failures_in_a_row: AtomicU64,
    pub outcomes: CallTally,
}

impl SentCounters {
    pub fn add_answered(&self) {
        self.answered.fetch_add(1, Relaxed);
        self.failures_in_a_row.store(0, Relaxed);
    }

    pub fn add_error_response(&self) {
        self.error_responses.fetch_add(1, Relaxed);
        self.failures_in_a_row.fetch_add(1, Relaxed);
    }

    /// Counts a TCP connection that the destination's proxy closed before sending a byte. TCP has
    /// no error responses, so closing the connection is how that proxy signals an error. The call
    /// therefore counts in `error_responses` rather than in `unanswered`.
    pub fn add_rejection(&self) {
        self.cause.set(FailureCause::Broken);
        self.add_error_response();
    }

    pub fn add_failure(&self, cause: FailureCause) {
        self.cause.set(cause);
        let was_sent = matches!(cause, FailureCause::Timeout | FailureCause::Broken);
        let counter = if was_sent {
            &self.unanswered
        } else {
            &self.unreached
        };
        counter.fetch_add(1, Relaxed);
        self.failures_in_a_row.fetch_add(1, Relaxed);
    }

    /// Describes the calls of the last minute.
    pub fn recent(&self, now: Duration) -> RecentCalls {
        RecentCalls {
            failures_in_a_row: self.failures_in_a_row.load(Relaxed),
            ..self.outcomes.recent(now)
        }
    }

    fn tally(&self) -> Tally {
        let failures = self.unreached.load(Relaxed) + self.unanswered.load(Relaxed);
        let errors = failures + self.error_responses.load(Relaxed);
        Tally {
            calls: self.answered.load(Relaxed) + errors,
            errors,
        }
    }

    fn take(&self) -> SentCalls {
        let unreached = self.unreached.swap(0, Relaxed);
        let unanswered = self.unanswered.swap(0, Relaxed);
        let error_responses = self.error_responses.swap(0, Relaxed);
        SentCalls {
            calls: self.answered.swap(0, Relaxed) + error_responses + unreached + unanswered,
            error_responses,
            unreached,
            unanswered,
            cause: self.cause.take(),
            ..SentCalls::default()
        }
    }
}

/// Counts this proxy's calls to one upstream service, and decides when to report them to the
/// cluster's leader. While no call fails, nothing is reported, because the upstream's own proxy
/// reports the same calls.
#[derive(Default)]
pub(crate) struct Outgoing {
    pub counters: Arc<SentCounters>,
    pace: Pace,
    /// The time, in seconds since the proxy started, until which calls to this upstream are
    /// reported. Each report of a failed call sets it `AFTER_FAILURE_S` ahead. Later successful
    /// calls need no report, because the upstream's own proxy reports them.
    reports_until: u64,
}

impl Outgoing {
    /// Returns the counts of the latest calls to this upstream, if they should be reported to the
    /// agent in this second. That happens only for a while after a call has failed: every
    /// `PERIOD_S` seconds, or more often if many calls fail.
    ///
    /// The `destination` field of the result is empty, and the caller must fill it in.
    pub fn report(&mut self, second: u64) -> Option<SentCalls> {
        let tally = self.counters.tally();
        let is_period_due = second.is_multiple_of(PERIOD_S) && tally.calls > 0;
        if !is_period_due && !self.pace.is_urgent(second, tally) {
            return None;
        }
        // Reset the counters even if nothing will be reported. Otherwise successful calls would
        // pile up, and the next report of a failure would understate the failure rate.
        let sent = self.counters.take();
        let errors = sent.error_responses + sent.unreached + sent.unanswered;
        let taken = Tally {
            calls: sent.calls,
            errors,
        };
        self.pace.note_report(second, taken);
        if errors > 0 {
            self.reports_until = second + AFTER_FAILURE_S;
        }
        // The destination's proxy reports the calls that it receives, but cannot see those that
        // fail to reach it. So this proxy reports its own counts only for a while after one of its
        // calls has failed.
        let has_failed_recently = second < self.reports_until;
        has_failed_recently.then_some(sent)
    }

    /// Returns true once the proxy has stopped calling this destination, and no failed calls are
    /// left to report to the cluster's leader.
    pub fn has_ended(&self) -> bool {
        let is_unused = Arc::strong_count(&self.counters) == 1;
        is_unused && self.counters.tally().errors == 0
    }
}

/// The numbers of calls and errors since the proxy last reported them to its agent. If the share of
/// errors is high, the next report is sent ahead of the regular schedule.
#[derive(Clone, Copy)]
struct Tally {
    calls: u64,
    errors: u64,
}

impl Tally {
    /// Tallies received calls. If intentions have denied every call, the caller is cut off, which
    /// is as urgent as a failure. The denials then count as errors.
    fn of_received(calls: &Calls) -> Tally {
        let denials_as_errors = if calls.requests == 0 { calls.denied } else { 0 };
        Tally {
            calls: calls.requests + denials_as_errors,
            errors: calls.errors + denials_as_errors,
        }
    }

    fn is_failing(self) -> bool {
        self.errors > 0 && self.errors * 100 >= self.calls * URGENT_ERRORS_PERCENT_MIN
    }
}

/// Decides when call counts are reported ahead of the regular `PERIOD_S`. That happens while calls
/// are failing, and once more when they succeed again.
#[derive(Default)]
struct Pace {
    /// The earliest second at which a report may be sent ahead of the regular schedule.
    next_urgent_second: u64,
    /// True if the last report had at least `URGENT_ERRORS_PERCENT_MIN` percent of errors.
    was_failing: bool,
}

impl Pace {
    fn is_urgent(&self, second: u64, tally: Tally) -> bool {
        if second < self.next_urgent_second {
            return false;
        }
        let may_have_recovered = self.was_failing && tally.calls > 0;
        tally.is_failing() || may_have_recovered
    }

    fn note_report(&mut self, second: u64, tally: Tally) {
        self.next_urgent_second = second + URGENT_PERIOD_S;
        self.was_failing = tally.is_failing();
    }
}

/// Why the most recent call failed, if any call has failed since the last report.
#[derive(Default)]
struct LastCause(Mutex<Option<FailureCause>>);

impl LastCause {
    fn set(&self, cause: FailureCause) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(cause);
    }

    fn take(&self) -> Option<FailureCause> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_reported_every_two_seconds_and_an_idle_caller_once_a_minute() {
        let mut incoming = Incoming::default();
        let is_reported = |second: &u64| {
            if *second <= 25 {
                incoming.counters.add_request(true);
            }
            if (13..=16).contains(second) {
                incoming.counters.add_error();
            }
            incoming.report(*second, "web").is_some()
        };
        let seconds: Vec<_> = (1..=120).filter(is_reported).collect();
        assert_eq!(seconds, [1, 10, 13, 15, 17, 19, 20, 30, 60, 120]);
    }

    #[test]
    fn each_latency_is_in_one_report() {
        let mut incoming = Incoming::default();
        incoming.counters.add_request(true);
        incoming.counters.add_latency(Duration::from_millis(10));
        let p50_us = [1, REMINDER_S].map(|second| {
            incoming
                .report(second, "web")
                .unwrap()
                .latencies
                .percentile_us(50)
        });
        assert_eq!(p50_us, [Some(9216), None]);
    }

    #[test]
    fn a_caller_reports_only_from_a_failure_until_a_minute_later() {
        let mut outgoing = Outgoing::default();
        let mut reports = Vec::new();
        for second in 1..=200 {
            match second {
                25 => outgoing.counters.add_failure(FailureCause::NoInstance),
                26 => outgoing.counters.add_failure(FailureCause::Timeout),
                _ => outgoing.counters.add_answered(),
            }
            let sent = outgoing.report(second);
            reports.extend(sent.map(|sent| (second, sent.calls, sent.unreached, sent.unanswered)));
        }
        assert_eq!(
            reports[..4],
            [(25, 5, 1, 0), (27, 2, 0, 1), (29, 2, 0, 0), (30, 1, 0, 0)]
        );
        assert_eq!(reports.last(), Some(&(80, 10, 0, 0)));
    }
}
