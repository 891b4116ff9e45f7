//! Decides whether the calls from one service to another (a pair) are failing right now. One or two
//! failed calls never count as an outage.
//!
//! A proxy with failing calls reports every two seconds, so a pair has recovered once its errors
//! pause for longer than that.

use std::time::Duration;

use tribune_state::connect::{BAD_CALLS_MIN, Failing, FailureCause};

use super::ClockReading;
use super::series::Counts;

const ERRORS_PERCENT_MIN: u64 = 5;
/// Errors that are further apart than this are treated as unrelated.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The latest errors in the calls from one service to another.
#[derive(Debug, Default)]
pub(super) struct Failures {
    last_error: Duration,
    /// The counts that the source and the destination have reported since the last successful call.
    /// `Counts::errors` counts an error that both have reported only once.
    streak: Counts,
    outage: Option<Outage>,
}

/// A period during which the calls of a pair count as failing.
#[derive(Debug)]
struct Outage {
    failing: Failing,
    until: Duration,
}

/// What one report of a proxy says about the calls from one service to another.
pub(super) struct Observation {
    pub counts: Counts,
    pub cause: FailureCause,
    /// The time within which the reporting proxy will report again if the errors continue.
    pub repeats_within: Duration,
}

impl Failures {
    /// Starts, extends or shortens the outage of this pair after a report. `recent` is the sum of
    /// what all proxies have reported in the last seconds, including this report.
    pub fn observe(&mut self, at: ClockReading, observation: &Observation, recent: Counts) {
        if self.is_over(at.now) {
            self.streak = Counts::default();
        }
        let earlier_in_a_row = self.streak.errors();
        let shows_success = self.extend_streak(observation.counts);
        let errors = observation.counts.errors();
        if errors == 0 {
            if shows_success && let Some(outage) = &mut self.outage {
                outage.until = outage
                    .until
                    .min(self.last_error + observation.repeats_within);
            }
            return;
        }
        let pause = at.now.saturating_sub(self.last_error);
        self.last_error = at.now;
        if !self.is_outage(recent) {
            return;
        }

        // If the source calls only rarely, the outage must last until its next call is due.
        let in_a_row = self.streak.errors();
        let is_rare = errors < BAD_CALLS_MIN && in_a_row > errors;
        let wait = if is_rare {
            (2 * pause).min(PAUSE_MAX)
        } else {
            Duration::ZERO
        };
        let mut until = at.now + wait.max(observation.repeats_within);
        // Both proxies may report the same failed call. The second report must not shorten the
        // wait for the next call.
        if in_a_row == earlier_in_a_row
            && let Some(outage) = &self.outage
        {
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

    /// Adds a report to the streak of errors. Returns true if the report shows a successful call,
    /// which ends the streak.
    fn extend_streak(&mut self, reported: Counts) -> bool {
        let has_success = |counts: Counts| counts.requests() > counts.errors();
        // A destination sees no error in a call that the source has given up on, so its apparent
        // success proves nothing. Such a source reports its successes itself.
        let is_inconclusive =
            reported.sent == 0 && reported.errors() == 0 && self.streak.unanswered > 0;
        if has_success(reported) && !is_inconclusive {
            self.streak = Counts::default();
            return true;
        }
        self.streak.add(reported);
        if reported.errors() > 0 && has_success(self.streak) {
            self.streak = reported;
        }
        false
    }

    fn is_outage(&self, recent: Counts) -> bool {
        let calls = recent.requests().max(recent.sent);
        let errors = recent.errors();
        let has_share = |percent| errors.saturating_mul(100) >= calls.saturating_mul(percent);
        let has_many_recent_errors = errors >= BAD_CALLS_MIN && has_share(ERRORS_PERCENT_MIN);
        let has_long_streak = self.streak.errors() >= BAD_CALLS_MIN && has_share(50);
        has_many_recent_errors || has_long_streak
    }

    /// Returns since when and why the calls are failing, if they are failing at the time `now`.
    pub fn current(&self, now: Duration) -> Option<Failing> {
        self.outage
            .as_ref()
            .filter(|outage| now < outage.until)
            .map(|outage| outage.failing)
    }

    /// True if the last error is so old that this pair's errors no longer matter.
    pub fn is_over(&self, now: Duration) -> bool {
        now > self.last_error + PAUSE_MAX
    }
}
