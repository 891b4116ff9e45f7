//! Decides whether the calls from one service to another (a pair) are failing right now. One or two
//! failed calls never count as an outage.
//!
//! A proxy with failing calls reports every two seconds, so a pair has recovered once its errors
//! pause for longer than that.

use std::time::Duration;

use tribune_state::mesh_traffic::{BAD_CALLS_MIN, Failing, FailureCause};

use super::ClockReading;
use super::series::Counts;

/// The calls from one service to another count as failing if at least this percentage of the recent
/// ones failed. There must also be at least `BAD_CALLS_MIN` recent errors.
const ERRORS_PERCENT_MIN: u64 = 5;
/// The calls from one service to another normally count as failing only if the last few seconds had
/// at least `BAD_CALLS_MIN` errors. A service that calls rarely never reaches that number. So its
/// calls also count as failing if `BAD_CALLS_MIN` calls failed in a row over a longer time, and at
/// least this percentage of the calls in the last few seconds failed.
const STREAK_ERRORS_PERCENT_MIN: u64 = 50;
/// After this long without a failed call, the count of consecutive errors starts again from zero.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The latest errors in the calls from one service to another.
#[derive(Debug, Default)]
pub(super) struct Failures {
    last_error_at: Duration,
    /// The counts of the calls that have recently failed in a row. This adds up the reports from
    /// the proxies of both the calling and the called service. Use `Counts::errors` to get the
    /// number of failed calls, because both proxies may have counted the same failure.
    streak: Counts,
    outage: Option<Outage>,
}

/// A period during which the calls from one service to another count as failing.
#[derive(Debug)]
struct Outage {
    /// The time at which the calls from the calling to the called service began to fail, and the
    /// cause.
    failing: Failing,
    /// The time at which the calls between the two services stop counting as failing. Each report
    /// of further errors can postpone it.
    until: Duration,
}

/// What one report of a proxy says about the calls from one service to another.
pub(super) struct Observation {
    pub counts: Counts,
    pub cause: FailureCause,
    /// A proxy keeps sending reports to the leader while calls fail. This is the longest expected
    /// gap between those reports. If no further error is reported within this time, the leader can
    /// conclude that the calls have recovered.
    pub repeats_within: Duration,
}

impl Failures {
    /// Uses a proxy's report to update whether the calls from one service to another count as
    /// failing. With enough errors, they count as failing at least until the proxy's next report is
    /// due, and further errors extend that period. Successful calls can shorten it.
    ///
    /// `recent` is the sum of what all proxies have reported in the last seconds, including this
    /// report.
    pub fn observe(&mut self, at: ClockReading, observation: &Observation, recent: Counts) {
        if self.is_over(at.now) {
            self.streak = Counts::default();
        }
        let streak_errors_before = self.streak.errors();
        let shows_success = self.extend_streak(observation.counts);
        let errors = observation.counts.errors();
        if errors == 0 {
            // The proxy that sent this report saw no errors. If it saw successful calls, shorten
            // any outage that is recorded between the calling and the called service. Do not end it
            // at once, because calls through other proxies may still fail. A proxy with failing
            // calls sends a report at least once per `repeats_within`. So the outage can end once
            // that time has passed since the last error.
            if shows_success && let Some(outage) = &mut self.outage {
                let next_report_due_at = self.last_error_at + observation.repeats_within;
                outage.until = outage.until.min(next_report_due_at);
            }
            return;
        }
        let since_last_error = at.now.saturating_sub(self.last_error_at);
        self.last_error_at = at.now;
        if !self.is_outage(recent) {
            return;
        }

        // Decide until when the calls between the two services count as failing. Normally that is
        // until the proxy's next report is due. But if calls are so rare that errors arrive further
        // apart than reports, the called service would seem to recover between two failed calls. In
        // that case, wait for twice the time between the last two errors.
        let streak_errors = self.streak.errors();
        // If a service makes calls only rarely, its errors are far apart, and the called service
        // would seem to recover between them. So detect rare calls, in order to keep the outage
        // open for longer. Calls count as rare if this report has only a few errors, although no
        // call has succeeded since the errors of earlier reports.
        let continues_streak = streak_errors > errors;
        let calls_are_rare = errors < BAD_CALLS_MIN && continues_streak;
        let keep_open_for = if calls_are_rare {
            (2 * since_last_error).min(PAUSE_MAX)
        } else {
            Duration::ZERO
        };
        let mut until = at.now + keep_open_for.max(observation.repeats_within);
        // `until` is the time up to which the calls between the two services count as failing. For
        // rare calls, it was computed from the gap between the last two reports of errors.
        //
        // The proxies of both services may report the same failed call. That makes the gap tiny,
        // and `until` too early. The count `streak_errors` includes each failed call only once, so
        // it does not rise for such a second report. In that case, do not bring the end of the
        // outage forward.
        let is_repeated_report = streak_errors == streak_errors_before;
        if is_repeated_report && let Some(outage) = &self.outage {
            until = until.max(outage.until);
        }
        let since_ms = self
            .current(at.now)
            .map_or(at.wall_ms, |failing| failing.since_ms);
        self.outage = Some(Outage {
            failing: Failing {
                since_ms,
                cause: observation.cause,
            },
            until,
        });
    }

    /// Adds a proxy's call counts to the current run of consecutive errors. Returns true if the
    /// counts show a successful call, which ends the run.
    fn extend_streak(&mut self, reported: Counts) -> bool {
        let has_success = |counts: Counts| counts.requests() > counts.errors();
        // A call that timed out for the caller may still look successful to the called service's
        // proxy. So while the caller reports unanswered calls, do not let that proxy's successes
        // reset the count of consecutive errors.
        let is_from_called_service = reported.sent == 0;
        let is_inconclusive =
            is_from_called_service && reported.errors() == 0 && self.streak.unanswered > 0;
        if has_success(reported) && !is_inconclusive {
            self.streak = Counts::default();
            return true;
        }
        self.streak.add(reported);
        // `self.streak` must count only calls that failed in a row. It adds up the reports from the
        // proxies of both services, and the total can reveal a successful call that the latest
        // report alone did not show. The run of errors was then interrupted, so start a new run
        // with only the latest report.
        if reported.errors() > 0 && has_success(self.streak) {
            self.streak = reported;
        }
        false
    }

    /// True if enough of the `recent` calls have failed to start or extend an outage.
    fn is_outage(&self, recent: Counts) -> bool {
        // Count the calls, in order to compute the share that failed. Say that service A calls
        // service B. The proxies of A and B send separate reports, and `requests()` normally relies
        // on B's. If B's report is late, that count is too low, and the share of failures would
        // seem too high. So use the count from A's proxy, `sent`, if it is higher.
        let calls = recent.requests().max(recent.sent);
        let errors = recent.errors();
        let fails_at_least = |percent| errors.saturating_mul(100) >= calls.saturating_mul(percent);
        let has_many_recent_errors = errors >= BAD_CALLS_MIN && fails_at_least(ERRORS_PERCENT_MIN);
        let has_long_streak =
            self.streak.errors() >= BAD_CALLS_MIN && fails_at_least(STREAK_ERRORS_PERCENT_MIN);
        has_many_recent_errors || has_long_streak
    }

    /// Returns since when and why the calls between the two services are failing, or `None` if they
    /// are not failing at the time `now`.
    pub fn current(&self, now: Duration) -> Option<Failing> {
        self.outage
            .as_ref()
            .filter(|outage| now < outage.until)
            .map(|outage| outage.failing)
    }

    /// True if no call between the two services has failed for `PAUSE_MAX`, so that this record of
    /// their errors can be discarded.
    pub fn is_over(&self, now: Duration) -> bool {
        now > self.last_error_at + PAUSE_MAX
    }
}
