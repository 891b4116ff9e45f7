//! Decides whether the calls of a pair fail right now. One or two failed calls are never trouble.
//!
//! A proxy with failing calls reports every two seconds, so a pair has recovered once its errors
//! pause for longer than that.

use std::time::Duration;

use tribune_state::connect::{BAD_CALLS_MIN, Failing, FailureCause};

use super::Moment;
use super::series::Counts;

const ERRORS_PERCENT_MIN: u64 = 5;
/// Errors that are further apart have nothing to do with each other.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The latest errors of one pair.
#[derive(Debug, Default)]
pub(super) struct Failures {
    last_error: Duration,
    /// The reports of both ends since the last success. Their sum has each error once.
    streak: Counts,
    trouble: Option<Trouble>,
}

#[derive(Debug)]
struct Trouble {
    failing: Failing,
    until: Duration,
}

/// What one report says about one pair.
pub(super) struct Observation {
    pub counts: Counts,
    pub cause: FailureCause,
    /// The time within which its proxy reports again if the errors go on.
    pub repeats_within: Duration,
}

impl Failures {
    /// `recent` has the last seconds of all proxies, with this report.
    pub fn observe(&mut self, at: Moment, seen: &Observation, recent: Counts) {
        if self.is_over(at.now) {
            self.streak = Counts::default();
        }
        let earlier_in_a_row = self.streak.errors();
        let shows_success = self.extend_streak(seen.counts);
        let errors = seen.counts.errors();
        if errors == 0 {
            if let Some(trouble) = self.trouble.as_mut().filter(|_| shows_success) {
                trouble.until = trouble.until.min(self.last_error + seen.repeats_within);
            }
            return;
        }
        let pause = at.now.saturating_sub(self.last_error);
        self.last_error = at.now;
        if !self.is_trouble(recent) {
            return;
        }
        // A service that calls rarely still fails between its calls.
        let in_a_row = self.streak.errors();
        let is_rare = errors < BAD_CALLS_MIN && in_a_row > errors;
        let wait = if is_rare {
            (2 * pause).min(PAUSE_MAX)
        } else {
            Duration::ZERO
        };
        let mut until = at.now + wait.max(seen.repeats_within);
        // The second report of one call does not shorten the wait for the next call.
        if let Some(trouble) = self
            .trouble
            .as_ref()
            .filter(|_| in_a_row == earlier_in_a_row)
        {
            until = until.max(trouble.until);
        }
        let since_ms = self
            .current(at.now)
            .map_or(at.wall_ms, |failing| failing.since_ms);
        self.trouble = Some(Trouble {
            failing: Failing {
                since_ms,
                cause: seen.cause,
            },
            until,
        });
    }

    /// Returns true if the report shows a success, which ends the streak.
    fn extend_streak(&mut self, seen: Counts) -> bool {
        let has_success = |counts: Counts| counts.requests() > counts.errors();
        // A destination sees no error in a call that its source gives up on. That source reports
        // its successes itself.
        let is_doubtful = seen.sent == 0 && seen.errors() == 0 && self.streak.unanswered > 0;
        if has_success(seen) && !is_doubtful {
            self.streak = Counts::default();
            return true;
        }
        self.streak.add(seen);
        if seen.errors() > 0 && has_success(self.streak) {
            self.streak = seen;
        }
        false
    }

    fn is_trouble(&self, recent: Counts) -> bool {
        let calls = recent.requests().max(recent.sent);
        let errors = recent.errors();
        let has_share = |percent| errors.saturating_mul(100) >= calls.saturating_mul(percent);
        errors >= BAD_CALLS_MIN && has_share(ERRORS_PERCENT_MIN)
            || self.streak.errors() >= BAD_CALLS_MIN && has_share(50)
    }

    pub fn current(&self, now: Duration) -> Option<Failing> {
        self.trouble
            .as_ref()
            .filter(|trouble| now < trouble.until)
            .map(|trouble| trouble.failing)
    }

    /// True if these errors no longer matter.
    pub fn is_over(&self, now: Duration) -> bool {
        now > self.last_error + PAUSE_MAX
    }
}
