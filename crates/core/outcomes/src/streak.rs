//! Failures of one activity that follow each other, and the pace at which they come.
//!
//! The pace says when the next failure is due. So a caller that tries twice a minute keeps a streak
//! alive, while the streak of a busy service ends within seconds. One unusually long pause is
//! ignored, because it only separates a stray failure from the real ones.

use std::collections::VecDeque;
use std::time::Duration;

/// How many of the latest pauses between failures make up the pace.
const PAUSES_MAX: usize = 16;
/// The next failure is overdue after this many usual pauses, within the two limits below.
const OVERDUE_PAUSES: u32 = 3;
const OVERDUE_TIME_MIN: Duration = Duration::from_secs(5);
const OVERDUE_TIME_MAX: Duration = Duration::from_secs(60);
/// The longest wait for the next failure once requests succeed again, so that a repair shows soon.
const OVERDUE_TIME_WITH_SUCCESSES_MAX: Duration = Duration::from_secs(20);
/// How many good samples it takes to believe in a repair, if all earlier ones had failures.
const REPAIR_SAMPLES_MIN: u32 = 2;

/// A *good* sample has successes, and no failure.
#[derive(Clone, Debug)]
pub(crate) struct Streak {
    first_at: Duration,
    last_at: Duration,
    /// The latest pauses between samples with failures.
    pauses: VecDeque<Duration>,
    /// The longest pause of the whole streak.
    longest_pause: Duration,
    /// The good samples since the last failure.
    good_samples: u32,
    /// True if a good sample was ever followed by another failure.
    is_intermittent: bool,
}

impl Streak {
    /// Starts a streak with its first failure.
    pub fn new(now: Duration) -> Streak {
        Streak {
            first_at: now,
            last_at: now,
            pauses: VecDeque::new(),
            longest_pause: Duration::ZERO,
            good_samples: 0,
            is_intermittent: false,
        }
    }

    /// Adds a sample with failures.
    pub fn add_failure(&mut self, now: Duration) {
        let pause = now.saturating_sub(self.last_at);
        if self.pauses.len() >= PAUSES_MAX {
            self.pauses.pop_front();
        }
        self.pauses.push_back(pause);
        self.longest_pause = self.longest_pause.max(pause);
        self.last_at = now;
        self.is_intermittent |= self.good_samples > 0;
        self.good_samples = 0;
    }

    /// Adds a good sample.
    pub fn add_success(&mut self) {
        self.good_samples = self.good_samples.saturating_add(1);
    }

    pub fn first_at(&self) -> Duration {
        self.first_at
    }

    pub fn last_at(&self) -> Duration {
        self.last_at
    }

    /// Returns the time from the first failure to the last, in which the longest pause counts only
    /// as a usual one. It is zero until three samples have had failures.
    pub fn steady_time(&self) -> Duration {
        let length = self.last_at.saturating_sub(self.first_at);
        length.saturating_sub(self.longest_pause) + self.second_longest_pause().unwrap_or_default()
    }

    /// True if requests succeed after uninterrupted failures. The streak goes on until it is
    /// overdue, so another failure counts at once.
    pub fn seems_repaired(&self) -> bool {
        !self.is_intermittent && self.good_samples >= REPAIR_SAMPLES_MIN
    }

    /// True if another failure would have come by now.
    pub fn is_overdue(&self, now: Duration) -> bool {
        now.saturating_sub(self.last_at) >= self.wait_for_next_failure()
    }

    fn wait_for_next_failure(&self) -> Duration {
        let wait_max = match (self.good_samples, self.is_intermittent) {
            (0, _) => OVERDUE_TIME_MAX,
            (_, true) => OVERDUE_TIME_WITH_SUCCESSES_MAX,
            (_, false) => OVERDUE_TIME_MIN,
        };
        match self.second_longest_pause() {
            Some(usual_pause) => (usual_pause * OVERDUE_PAUSES).clamp(OVERDUE_TIME_MIN, wait_max),
            // One failure shows no pace.
            None if self.pauses.is_empty() => wait_max,
            None => (self.longest_pause * OVERDUE_PAUSES).clamp(OVERDUE_TIME_MIN, wait_max),
        }
    }

    fn second_longest_pause(&self) -> Option<Duration> {
        let mut longest = None;
        let mut second = None;
        for pause in self.pauses.iter().copied().map(Some) {
            second = second.max(pause.min(longest));
            longest = longest.max(pause);
        }
        second
    }
}
