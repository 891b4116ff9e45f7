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
    /// The calls since the last successful one, as counted by the proxies of the calling and the
    /// called service. If both proxies report the same failed call, `Counts::errors` counts it as
    /// one error.
    streak: Counts,
    outage: Option<Outage>,
}

/// A period during which the calls from one service to another count as failing.
#[derive(Debug)]
struct Outage {
    failing: Failing,
    until: Duration,
}

/// What one report of a proxy says about the calls from one service to another.
pub(super) struct Observation {
    pub counts: Counts,
    pub cause: FailureCause,
    /// The time within which the proxy that sent these counts will report again if calls keep
    /// failing.
    pub repeats_within: Duration,
}

impl Failures {
    /// Updates the outage between two services with a proxy's report. Errors can start or extend an
    /// outage, and successful calls can end it sooner. `recent` is the sum of what all proxies have
    /// reported in the last seconds, including this report.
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

        // If the calling service makes only rare calls, keep the outage open for twice the time
        // between its errors. Otherwise it would seem to recover between two failed calls.
        let in_a_row = self.streak.errors();
        let is_rare = errors < BAD_CALLS_MIN && in_a_row > errors;
        let wait = if is_rare {
            (2 * pause).min(PAUSE_MAX)
        } else {
            Duration::ZERO
        };
        let mut until = at.now + wait.max(observation.repeats_within);
        // The proxies of the caller and of the called service may both report the same failed call.
        // The second report adds no new error, and must not make the outage end sooner.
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

    /// Adds a proxy's call counts to the current run of consecutive errors. Returns true if the
    /// counts show a successful call, which ends the run.
    fn extend_streak(&mut self, reported: Counts) -> bool {
        let has_success = |counts: Counts| counts.requests() > counts.errors();
        // If the caller gives up on a call, the called service's proxy may still count it as a
        // success. So while calls go unanswered, only a success that the caller's own proxy reports
        // ends the run of errors.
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

    /// Returns since when and why the calls between the two services are failing, or `None` if they
    /// are not failing at the time `now`.
    pub fn current(&self, now: Duration) -> Option<Failing> {
        self.outage
            .as_ref()
            .filter(|outage| now < outage.until)
            .map(|outage| outage.failing)
    }

    /// True if the last failed call is so long ago that the recorded errors can be forgotten.
    pub fn is_over(&self, now: Duration) -> bool {
        now > self.last_error + PAUSE_MAX
    }
}
