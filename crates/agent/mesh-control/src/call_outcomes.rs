//! Records the calls that this agent's proxies report, as one `MeshCalls` activity for each pair of
//! a source and a destination.
//!
//! Both proxies of a call report it. Only the source's proxy sees the calls that never arrive, and
//! only the destination's proxy knows why its application fails.
//!
//! Invariant: if both proxies use this agent, a call is counted once.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tribune_mesh_model::outcomes::{CallEnd, CallOutcomes};
use tribune_reporting::{Activity, Cause, Failure, Outcomes, Part, Tracker};

/// The most pairs that are tracked. The largest gateway serves about this many.
const PAIRS_MAX: usize = 8192;
/// Longer names are not those of services, and would let a proxy fill the agent's memory.
const NAME_BYTES_MAX: usize = 512;
/// A pair without a report for this long is forgotten.
const IDLE_TIME_MAX: Duration = Duration::from_secs(600);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// The two proxies of a call report it within this time of each other.
const REPORT_GAP_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct CallTrackers {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    pairs: HashMap<Pair, PairTracker>,
    cleaned_at: Option<Instant>,
}

#[derive(PartialEq, Eq, Hash)]
struct Pair {
    source: String,
    destination: String,
}

struct PairTracker {
    tracker: Tracker,
    reported_at: Instant,
    /// When a proxy of the source has last reported.
    source_reported_at: Option<Instant>,
    /// The last failure that a proxy of the destination has reported, and when.
    failure_at_destination: Option<(Instant, Failure)>,
}

impl CallTrackers {
    pub fn record(&self, outcomes: &Outcomes, reports: Vec<CallOutcomes>) {
        let now = Instant::now();
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        table.forget_idle_pairs(now);
        for calls in reports {
            if let Some(pair) = table.find_or_add(outcomes, &calls, now) {
                pair.add(calls, now);
            }
        }
    }
}

impl Table {
    fn forget_idle_pairs(&mut self, now: Instant) {
        if self
            .cleaned_at
            .is_none_or(|at| now >= at + CLEANUP_INTERVAL)
        {
            self.cleaned_at = Some(now);
            self.pairs
                .retain(|_, pair| now < pair.reported_at + IDLE_TIME_MAX);
        }
    }

    /// Returns `None` if the pair is new, and exceeds a limit.
    fn find_or_add(
        &mut self,
        outcomes: &Outcomes,
        calls: &CallOutcomes,
        now: Instant,
    ) -> Option<&mut PairTracker> {
        if calls.source.len().max(calls.destination.len()) > NAME_BYTES_MAX {
            return None;
        }
        let pair = Pair {
            source: calls.source.clone(),
            destination: calls.destination.clone(),
        };
        if self.pairs.len() >= PAIRS_MAX {
            return self.pairs.get_mut(&pair);
        }
        Some(self.pairs.entry(pair).or_insert_with(|| {
            let activity = Activity::of(Part::MeshCalls)
                .for_service(&calls.destination)
                .named(&calls.source);
            PairTracker {
                tracker: outcomes.tracker(activity),
                reported_at: now,
                source_reported_at: None,
                failure_at_destination: None,
            }
        }))
    }
}

impl PairTracker {
    fn add(&mut self, calls: CallOutcomes, now: Instant) {
        self.reported_at = now;
        // `Failure::new` limits the length of the error.
        let failure = calls
            .last_failure
            .map(|failure| Failure::new(failure.cause, &failure.error));
        match calls.end {
            CallEnd::Source => {
                self.source_reported_at = Some(now);
                let failure = failure.map(|failure| self.explain(failure, now));
                self.tracker.add(calls.counts, failure);
            }
            CallEnd::Destination => {
                if let Some(failure) = &failure {
                    self.failure_at_destination = Some((now, failure.clone()));
                }
                let is_counted_by_source = self
                    .source_reported_at
                    .is_some_and(|at| now < at + REPORT_GAP_MAX);
                if !is_counted_by_source {
                    self.tracker.add(calls.counts, failure);
                }
            }
        }
    }

    /// If the source's proxy only saw the other end refuse a call, returns the reason that the
    /// destination's proxy has given. Otherwise returns `failure`.
    fn explain(&self, failure: Failure, now: Instant) -> Failure {
        let comes_from_destination = matches!(
            failure.cause,
            Cause::ErrorStatus { .. } | Cause::ConnectionLost
        );
        match &self.failure_at_destination {
            Some((at, reason)) if comes_from_destination && now < *at + REPORT_GAP_MAX => {
                reason.clone()
            }
            _ => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use tribune_mesh_model::outcomes::Counts;

    use super::*;

    fn three_failures(end: CallEnd, cause: Cause) -> CallOutcomes {
        CallOutcomes {
            end,
            source: "web".to_owned(),
            destination: "db".to_owned(),
            counts: Counts {
                attempts: 3,
                failures: 3,
            },
            last_failure: Some(Failure::new(cause, &"an error")),
        }
    }

    #[test]
    fn calls_that_both_ends_report_count_once_and_get_the_destinations_reason() {
        let outcomes = Outcomes::default();
        let trackers = CallTrackers::default();
        let sent = three_failures(CallEnd::Source, Cause::ErrorStatus { status: 503 });
        let received = three_failures(CallEnd::Destination, Cause::ConnectionRefused);
        trackers.record(&outcomes, vec![sent.clone(), received.clone()]);
        trackers.record(&outcomes, vec![sent, received]);
        outcomes.sample();

        let [calls] = &*outcomes.activities() else {
            panic!("expected one activity")
        };
        assert_eq!(
            (&*calls.activity.name, &*calls.activity.service),
            ("web", "db")
        );
        assert_eq!(calls.minute.failures, 6);
        let cause = &calls.last_failure.as_ref().unwrap().failure.cause;
        assert_eq!(*cause, Cause::ConnectionRefused);
    }

    #[test]
    fn a_proxy_cannot_make_the_agent_track_any_number_of_pairs() {
        let outcomes = Outcomes::default();
        let to = |number: usize| CallOutcomes {
            destination: number.to_string(),
            ..three_failures(CallEnd::Source, Cause::NoInstance)
        };
        let trackers = CallTrackers::default();
        trackers.record(&outcomes, (0..PAIRS_MAX + 5).map(to).collect());
        outcomes.sample();
        assert_eq!(outcomes.activities().len(), PAIRS_MAX);
    }
}
