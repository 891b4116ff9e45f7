//! Counts how calls end, together with the cause and the error of the last failure. The agent turns
//! these counts into the activity `MeshCalls`, and `tribune why connection` shows them.
//!
//! The statistics for the graph of services are separate, and are in `counters`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tribune_balancer::proxy::{Fault, FaultKind, Tally};
use tribune_mesh_model::inspection::RecentCalls;
use tribune_outcomes::{Activity, Cause, Counts, Failure, Part, Record, Sample};

/// Counts the calls to one target, or those that arrive from one service.
#[derive(Default)]
pub(crate) struct CallTally {
    /// The balancer counts each call here.
    pub tally: Arc<Tally>,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    /// The outcomes that the agent has not been told yet.
    unreported: Unreported,
    /// The outcomes of the last minute. This is `None` until the first call.
    record: Option<Record>,
    /// Why the agent could not read the instances, when a call last failed for that reason.
    lookup_cause: Cause,
}

#[derive(Default)]
pub(crate) struct Unreported {
    pub counts: Counts,
    pub last_failure: Option<Failure>,
}

impl CallTally {
    /// Counts a call that was refused because the agent cannot read the target's instances.
    pub fn fail_lookup(&self, failure: &Failure) {
        self.history().lookup_cause = failure.cause.clone();
        let fault = Fault::new(FaultKind::InstancesUnread, &failure.error);
        self.tally.count_failed(fault);
    }

    /// Moves the latest calls into the history. Call this once a second. `describe` turns the
    /// balancer's message about a failure into the error that the operator reads.
    pub fn sample(&self, now: Duration, describe: impl FnOnce(&str) -> String) {
        let history = &mut *self.history();
        let Some(traffic) = self.tally.take() else {
            if let Some(record) = &mut history.record {
                record.add(now, Sample::default());
            }
            return;
        };
        let counts = Counts {
            attempts: traffic.served + traffic.failed,
            failures: traffic.failed,
        };
        let last_failure = traffic.last_fault.map(|fault| {
            let cause = Cause::of_fault(fault.kind, &history.lookup_cause);
            Failure::new(cause, &describe(&fault.text))
        });

        history.unreported.counts = history.unreported.counts.plus(counts);
        if last_failure.is_some() {
            history.unreported.last_failure.clone_from(&last_failure);
        }
        let sample = Sample {
            counts,
            last_failure,
            ..Sample::default()
        };
        let new_record = || Record::new(Activity::of(Part::MeshCalls));
        history
            .record
            .get_or_insert_with(new_record)
            .add(now, sample);
    }

    /// Takes the outcomes that the agent should be told now. Failures are always due, and successes
    /// alone only if `are_successes_due`.
    pub fn take_due(&self, are_successes_due: bool) -> Option<Unreported> {
        let unreported = &mut self.history().unreported;
        let Counts { attempts, failures } = unreported.counts;
        let is_due = failures > 0 || (are_successes_due && attempts > 0);
        is_due.then(|| std::mem::take(unreported))
    }

    /// Describes the calls of the last minute, up to the last sample.
    pub fn recent(&self, now: Duration) -> RecentCalls {
        let Some(record) = &self.history().record else {
            return RecentCalls::default();
        };
        let report = record.report(now);
        RecentCalls {
            is_failing: report.is_failing(),
            minute: report.minute,
            last_failure: report.last_failure,
            ..RecentCalls::default()
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_fails_after_it_was_served_is_one_failed_attempt() {
        let calls = CallTally::default();
        calls.tally.count_served();
        let fault = Fault::new(FaultKind::ConnectionLost, "reset");
        calls.tally.count_failed_late(fault);
        calls.sample(Duration::ZERO, |error| format!("db in dc1: {error}"));

        let due = calls.take_due(false).unwrap();
        assert_eq!((due.counts.attempts, due.counts.failures), (1, 1));
        let expected = Failure::new(Cause::ConnectionLost, &"db in dc1: reset");
        assert_eq!(due.last_failure, Some(expected));
        assert!(calls.take_due(true).is_none());
    }

    #[test]
    fn successes_wait_until_they_are_due() {
        let calls = CallTally::default();
        for second in 0..3 {
            calls.tally.count_served();
            calls.sample(Duration::from_secs(second), str::to_owned);
            assert!(calls.take_due(false).is_none());
        }
        assert_eq!(calls.take_due(true).unwrap().counts.attempts, 3);
    }
}
