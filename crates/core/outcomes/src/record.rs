//! Decides whether an activity is failing, from one sample of its outcomes per second.
//!
//! Failures that follow each other form a *streak*. A streak is a problem once it has lasted five
//! seconds, so that the brief errors of a restart or an election raise no alarm. Requests must also
//! have failed in three different seconds, and at least one recent request in ten must fail.
//!
//! A job's streak ends with its next success. A streak of requests ends once the next failure is
//! overdue.

use std::collections::VecDeque;
use std::time::Duration;

use crate::activity::Activity;
use crate::cause::Failure;
use crate::report::{ActivityReport, Counts, Failing, LastFailure};

/// How long failures must go on to be a problem.
const STREAK_TIME_MIN: Duration = Duration::from_secs(5);
/// In how many samples requests must have failed to be a problem.
const FAILED_SAMPLES_MIN: u32 = 3;
/// Requests are a problem only if at least one in this many fails.
const ATTEMPTS_PER_FAILURE_MAX: u64 = 10;
/// The share of failures is measured from this long before the last one.
const RECENT_TIME: Duration = Duration::from_secs(10);
/// The next failure is overdue after this many times the streak's average pause between failures,
/// within the two limits below. So a caller that tries twice a minute keeps a problem alive, while
/// that of a busy service ends soon.
const OVERDUE_PAUSES: u32 = 3;
const OVERDUE_TIME_MIN: Duration = Duration::from_secs(5);
const OVERDUE_TIME_MAX: Duration = MINUTE;
const MINUTE: Duration = Duration::from_secs(60);

/// The outcomes of an activity since its previous sample.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    pub counts: Counts,
    /// The last of the failures, if there were any.
    pub last_failure: Option<Failure>,
    /// True if the last of the attempts succeeded.
    pub ends_with_success: bool,
}

/// The recent outcomes of one activity.
#[derive(Clone, Debug)]
pub struct Record {
    activity: Activity,
    /// The samples of the last minute that had attempts, with their times.
    samples: VecDeque<(Duration, Counts)>,
    has_succeeded: bool,
    last_failure: Option<(Duration, Failure)>,
    streak: Option<Streak>,
}

impl Record {
    pub fn new(activity: Activity) -> Record {
        Record {
            activity,
            samples: VecDeque::new(),
            has_succeeded: false,
            last_failure: None,
            streak: None,
        }
    }

    /// Adds a sample. Call this regularly, even without attempts, because a streak ends with time.
    pub fn add(&mut self, now: Duration, sample: Sample) {
        self.samples
            .retain(|(at, _)| now.saturating_sub(*at) < MINUTE);
        if sample.counts.attempts > 0 {
            self.samples.push_back((now, sample.counts));
        }
        let has_success = sample.counts.attempts > sample.counts.failures;
        self.has_succeeded |= has_success;

        if let Some(failure) = sample.last_failure {
            self.last_failure = Some((now, failure));
            self.streak.get_or_insert(Streak::new(now)).extend(now);
        } else if has_success && let Some(streak) = &mut self.streak {
            streak.is_followed_by_success = true;
        }

        let is_over = if self.activity.part.is_job() {
            sample.ends_with_success
        } else {
            self.streak.is_some_and(|streak| streak.is_overdue(now))
        };
        if is_over {
            self.streak = None;
        }
    }

    /// Returns `None` unless the activity's failures are a problem.
    pub fn failing(&self, now: Duration) -> Option<Failing> {
        let streak = self.streak?;
        let age = now.saturating_sub(streak.first_at);
        let recent_since = streak.last_at.saturating_sub(RECENT_TIME);
        let recent = self.counts_since(recent_since.max(streak.first_at));
        let is_problem = if self.activity.part.is_job() {
            age >= STREAK_TIME_MIN
        } else {
            streak.length() >= STREAK_TIME_MIN
                && streak.failed_samples >= FAILED_SAMPLES_MIN
                && recent.attempts <= recent.failures.saturating_mul(ATTEMPTS_PER_FAILURE_MAX)
        };
        is_problem.then(|| Failing {
            age_ms: whole_ms(age),
            recent,
        })
    }

    /// True if the activity was attempted in the last minute, or its last attempt is a problem.
    pub fn is_in_use(&self) -> bool {
        !self.samples.is_empty() || self.streak.is_some()
    }

    pub fn has_succeeded(&self) -> bool {
        self.has_succeeded
    }

    pub fn report(&self, now: Duration) -> ActivityReport {
        ActivityReport {
            activity: self.activity.clone(),
            minute: self.counts_since(Duration::ZERO),
            has_succeeded: self.has_succeeded,
            last_failure: self.recent_failure(now),
            failing: self.failing(now),
        }
    }

    fn recent_failure(&self, now: Duration) -> Option<LastFailure> {
        let (at, failure) = self.last_failure.as_ref()?;
        let age = now.saturating_sub(*at);
        let is_recent = age < MINUTE || self.streak.is_some();
        is_recent.then(|| LastFailure {
            failure: failure.clone(),
            age_ms: whole_ms(age),
        })
    }

    fn counts_since(&self, since: Duration) -> Counts {
        let samples = self.samples.iter().filter(|(at, _)| *at >= since);
        samples.fold(Counts::default(), |sum, (_, counts)| sum.plus(*counts))
    }
}

/// Failures that follow each other closely.
#[derive(Clone, Copy, Debug)]
struct Streak {
    first_at: Duration,
    last_at: Duration,
    failed_samples: u32,
    /// True if a sample after the last failure had a success.
    is_followed_by_success: bool,
}

impl Streak {
    fn new(now: Duration) -> Streak {
        Streak {
            first_at: now,
            last_at: now,
            failed_samples: 0,
            is_followed_by_success: false,
        }
    }

    fn extend(&mut self, now: Duration) {
        self.last_at = now;
        self.failed_samples = self.failed_samples.saturating_add(1);
        self.is_followed_by_success = false;
    }

    fn length(&self) -> Duration {
        self.last_at.saturating_sub(self.first_at)
    }

    /// True if another failure would have come by now.
    fn is_overdue(&self, now: Duration) -> bool {
        let pauses = self.failed_samples.saturating_sub(1);
        let wait = match self.length().checked_div(pauses) {
            _ if self.is_followed_by_success => OVERDUE_TIME_MIN,
            Some(average_pause) => average_pause * OVERDUE_PAUSES,
            None => OVERDUE_TIME_MAX,
        };
        now.saturating_sub(self.last_at) >= wait.clamp(OVERDUE_TIME_MIN, OVERDUE_TIME_MAX)
    }
}

pub(crate) fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::activity::Part;

    /// Each character of `seconds` is one sample: `x` for failures only, `o` for successes only,
    /// `5` for half of each, `1` for one failure in a hundred, and `.` for no attempt. The result
    /// has `F` for each second in which the activity is failing.
    fn verdicts(part: Part, seconds: &str) -> String {
        let mut record = Record::new(Activity::of(part));
        let mut verdicts = String::new();
        for (second, sign) in (0..).zip(seconds.chars()) {
            let (attempts, failures) = match sign {
                'x' => (100, 100),
                'o' => (100, 0),
                '5' => (100, 50),
                '1' => (100, 1),
                _ => (0, 0),
            };
            let sample = Sample {
                counts: Counts { attempts, failures },
                last_failure: (failures > 0).then(Failure::default),
                ends_with_success: attempts > failures,
            };
            let now = Duration::from_secs(second);
            record.add(now, sample);
            let is_failing = record.failing(now).is_some();
            verdicts.push(if is_failing { 'F' } else { '-' });
        }
        verdicts
    }

    #[test]
    fn brief_failures_are_no_problem() {
        assert!(!verdicts(Part::Route, "oxxxxxooooooxxxxxoooooo").contains('F'));
        assert!(!verdicts(Part::Route, "xxxx...................").contains('F'));
        assert!(!verdicts(Part::Reload, "x....o......xxxxxo.....").contains('F'));
    }

    #[test]
    fn lasting_failures_are_a_problem_until_the_next_one_is_overdue() {
        assert_eq!(verdicts(Part::Route, "oxxxxxxxoooooo"), "------FFFFFF--");
        assert_eq!(verdicts(Part::Route, "o5555555......"), "------FFFFFF--");
    }

    #[test]
    fn rare_failures_are_no_problem_and_do_not_hide_an_outage() {
        let verdicts = verdicts(Part::Route, &format!("{}xx", "1".repeat(100)));
        assert_eq!(verdicts, format!("{}FF", "-".repeat(100)));
    }

    #[test]
    fn a_caller_that_rarely_tries_keeps_its_problem_alive() {
        let twice_a_minute = format!("x{}", ".".repeat(29));
        let seconds = format!("{}{}", twice_a_minute.repeat(4), ".".repeat(40));
        let expected = format!("{}{}{}", "-".repeat(60), "F".repeat(90), "-".repeat(10));
        assert_eq!(verdicts(Part::Dns, &seconds), expected);
    }

    #[test]
    fn the_failure_of_a_job_stands_until_it_succeeds() {
        let seconds = format!("x{}o", ".".repeat(200));
        let expected = format!("-----{}-", "F".repeat(196));
        assert_eq!(verdicts(Part::Reload, &seconds), expected);
    }
}
