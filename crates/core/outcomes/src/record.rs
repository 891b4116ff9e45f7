//! Decides whether an activity is failing, from one sample of its outcomes per second.
//!
//! Failures that follow each other form a *streak*. A streak is a problem once it has lasted five
//! seconds, so that the brief errors of a restart or an election raise no alarm. A job's streak
//! ends with its next success. Requests must also fail often enough, and `streak` decides for how
//! long they have done so.

use std::collections::VecDeque;
use std::time::Duration;

use crate::activity::{Activity, Part};
use crate::cause::Failure;
use crate::report::{ActivityReport, Counts, Failing, LastFailure};
use crate::streak::Streak;

/// How long failures must go on to be a problem.
const STREAK_TIME_MIN: Duration = Duration::from_secs(5);
/// Requests are a problem only if at least one in this many fails.
const ATTEMPTS_PER_FAILURE_MAX: u64 = 10;
/// The failure rate of requests is measured over a window that starts this long before the last
/// failure.
const RECENT_TIME: Duration = Duration::from_secs(10);
/// With little traffic, the failure rate within `RECENT_TIME` is mostly chance. So the rate is then
/// also measured over a longer window, which reaches back until it has this many attempts.
const RELIABLE_ATTEMPTS_MIN: u64 = 50;
/// How long samples are kept.
const ONE_MINUTE: Duration = Duration::from_secs(60);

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

    /// Adds a sample. Call this regularly, even if there were no attempts, because a run of failed
    /// requests ends once enough time has passed without another failure.
    pub fn add(&mut self, now: Duration, sample: Sample) {
        self.samples
            .retain(|(at, _)| now.saturating_sub(*at) < ONE_MINUTE);
        if sample.counts.attempts > 0 {
            self.samples.push_back((now, sample.counts));
        }
        let has_success = sample.counts.attempts > sample.counts.failures;
        self.has_succeeded |= has_success;

        if let Some(failure) = sample.last_failure {
            self.last_failure = Some((now, failure));
            match &mut self.streak {
                Some(streak) => streak.add_failure(now),
                None => self.streak = Some(Streak::new(now)),
            }
        } else if has_success && let Some(streak) = &mut self.streak {
            streak.add_success();
        }

        if self.activity.part.is_job() {
            self.streak.take_if(|_| sample.ends_with_success);
        } else {
            self.streak.take_if(|streak| streak.is_overdue(now));
        }
    }

    /// Returns `None` unless the activity's failures are a problem.
    pub fn failing(&self, now: Duration) -> Option<Failing> {
        let streak = self.streak.as_ref()?;
        let age = now.saturating_sub(streak.first_at());
        let recent_since = streak.last_at().saturating_sub(RECENT_TIME);
        let recent = self.counts_since(recent_since.max(streak.first_at()));
        let is_problem = if self.activity.part.is_job() {
            // A job that keeps retrying must fail again after `STREAK_TIME_MIN`, because the fault
            // may just have ended. A job that has not retried for that long also counts as failing.
            let length = streak.last_at().saturating_sub(streak.first_at());
            let pause = now.saturating_sub(streak.last_at());
            length >= STREAK_TIME_MIN || pause >= STREAK_TIME_MIN
        } else {
            let has_little_traffic = recent.attempts < RELIABLE_ATTEMPTS_MIN;
            let fails_often = is_frequent(recent)
                || (has_little_traffic && is_frequent(self.latest_attempts(streak)));
            streak.steady_time() >= STREAK_TIME_MIN && fails_often && !streak.seems_repaired()
        };
        is_problem.then(|| Failing {
            age_ms: whole_ms(age),
            recent,
        })
    }

    /// True if the activity was attempted in the last minute, or if its current run of failures has
    /// not ended.
    pub fn is_in_use(&self) -> bool {
        !self.samples.is_empty() || self.streak.is_some()
    }

    /// True for a route that had requests in the last minute, and is not failing.
    pub fn is_working_route(&self, now: Duration) -> bool {
        self.activity.part == Part::Route && !self.samples.is_empty() && self.failing(now).is_none()
    }

    pub fn has_succeeded(&self) -> bool {
        self.has_succeeded
    }

    pub fn report(&self, now: Duration) -> ActivityReport {
        ActivityReport {
            activity: self.activity.clone(),
            minute: self.last_minute(),
            has_succeeded: self.has_succeeded,
            last_failure: self.recent_failure(now),
            failing: self.failing(now),
        }
    }

    fn recent_failure(&self, now: Duration) -> Option<LastFailure> {
        let (at, failure) = self.last_failure.as_ref()?;
        let age = now.saturating_sub(*at);
        let is_recent = age < ONE_MINUTE || self.streak.is_some();
        is_recent.then(|| LastFailure {
            failure: failure.clone(),
            age_ms: whole_ms(age),
        })
    }

    /// Adds up the samples of the current run of failures, starting with the newest, until they
    /// have enough attempts to give a reliable failure rate.
    fn latest_attempts(&self, streak: &Streak) -> Counts {
        let mut sum = Counts::default();
        for (at, counts) in self.samples.iter().rev() {
            if sum.attempts >= RELIABLE_ATTEMPTS_MIN || *at < streak.first_at() {
                break;
            }
            sum = sum.plus(*counts);
        }
        sum
    }

    fn last_minute(&self) -> Counts {
        // `add` has already removed the samples that are older than a minute.
        self.counts_since(Duration::ZERO)
    }

    fn counts_since(&self, since: Duration) -> Counts {
        let samples = self.samples.iter().filter(|(at, _)| *at >= since);
        samples.fold(Counts::default(), |sum, (_, counts)| sum.plus(*counts))
    }
}

fn is_frequent(counts: Counts) -> bool {
    counts.fails_at_least_one_in(ATTEMPTS_PER_FAILURE_MAX)
}

pub(crate) fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character of `seconds` is one sample: `x` for failures only, `o` for successes only,
    /// `5` for half of each, `2` for one failure in five, `1` for one in a hundred, and `.` for no
    /// attempt. The result has `F` for each second in which the activity is failing.
    fn verdicts(part: Part, seconds: &str) -> String {
        let mut record = Record::new(Activity::of(part));
        let mut verdicts = String::new();
        for (second, sign) in (0..).zip(seconds.chars()) {
            let (attempts, failures) = match sign {
                'x' => (100, 100),
                'o' => (100, 0),
                '5' => (100, 50),
                '2' => (100, 20),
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
        assert_eq!(verdicts(Part::Route, "o5555555......"), "------FFFFFF--");
    }

    #[test]
    fn a_job_is_failing_once_a_retry_confirms_it_or_no_retry_comes() {
        assert_eq!(verdicts(Part::Certificate, "xx.x..o.."), "---------");
        assert_eq!(verdicts(Part::Certificate, "xx.x..x.o"), "------FF-");
        assert_eq!(verdicts(Part::Reload, "x.......o"), "-----FFF-");
    }

    #[test]
    fn an_outage_is_over_after_two_seconds_of_successes() {
        assert_eq!(verdicts(Part::Route, "oxxxxxxxoooooo"), "------FFF-----");
    }

    #[test]
    fn failures_that_come_and_go_are_one_lasting_problem() {
        let verdicts = verdicts(Part::Route, &"xxxooo".repeat(10));
        assert_eq!(verdicts.trim_start_matches('-'), "F".repeat(52));
    }

    #[test]
    fn a_steady_share_of_failures_among_few_requests_is_one_lasting_problem() {
        // Each digit is the number of failures among that second's two requests.
        let failures = "1010010001011000100000021001020000000120110001000002100000010100";
        let mut record = Record::new(Activity::of(Part::Route));
        for (second, digit) in (0..).zip(failures.chars()) {
            let failures = u64::from(digit.to_digit(10).unwrap());
            let sample = Sample {
                counts: Counts {
                    attempts: 2,
                    failures,
                },
                last_failure: (failures > 0).then(Failure::default),
                ends_with_success: true,
            };
            let now = Duration::from_secs(second);
            record.add(now, sample);
            assert!(second < 11 || record.failing(now).is_some(), "{second}");
        }
    }

    #[test]
    fn a_stray_failure_neither_starts_a_problem_early_nor_prolongs_it() {
        let stray = format!("x{}", ".".repeat(50));
        assert!(!verdicts(Part::ApiAccess, &format!("{stray}xxx......")).contains('F'));

        let verdicts = verdicts(Part::ApiAccess, &format!("{stray}xxxxxxx......"));
        assert_eq!(verdicts, format!("{}FFFFFFF--", "-".repeat(55)));
    }

    #[test]
    fn rare_failures_are_no_problem_and_do_not_hide_an_outage() {
        let verdicts = verdicts(Part::Route, &format!("{}xx", "1".repeat(100)));
        assert_eq!(verdicts, format!("{}FF", "-".repeat(100)));
    }

    #[test]
    fn one_bad_second_among_rare_failures_is_no_problem() {
        let rare = "1".repeat(20);
        assert!(!verdicts(Part::Route, &format!("{rare}2{rare}")).contains('F'));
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
