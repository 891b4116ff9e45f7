//! Records the calls that this agent's proxies report, as `MeshCalls` activities.
//!
//! Only the source's proxy sees the calls that never arrive, and only the destination's proxy knows
//! why its application fails. So each end of a pair of services is an activity of its own, and the
//! diagnosis counts a call once if both ends report it.

use std::sync::OnceLock;

use tribune_mesh_model::outcomes::{CallEnd, CallOutcomes};
use tribune_reporting::{Activity, Failure, Outcomes, Part, TrackerTable};

#[derive(Default)]
pub(crate) struct CallTrackers {
    table: OnceLock<TrackerTable<PairEnd>>,
}

/// One end of the calls from one service to another.
#[derive(Clone, PartialEq, Eq, Hash)]
struct PairEnd {
    end: CallEnd,
    source: String,
    destination: String,
    /// Empty unless the destination is in another datacenter.
    datacenter: String,
}

impl CallTrackers {
    pub fn record(&self, outcomes: &Outcomes, own_datacenter: &str, reports: Vec<CallOutcomes>) {
        let table = self.table.get_or_init(|| TrackerTable::new(outcomes));
        for calls in reports {
            let mut key = PairEnd {
                end: calls.end,
                source: calls.source,
                destination: calls.destination,
                datacenter: calls.datacenter,
            };
            if key.datacenter.eq_ignore_ascii_case(own_datacenter) {
                key.datacenter.clear();
            }
            // `Failure::new` limits the length of the error.
            let failure = calls
                .last_failure
                .map(|failure| Failure::new(failure.cause, &failure.error));
            table.with(
                &key,
                || key.activity(),
                |tracker| tracker.add(calls.counts, failure),
            );
        }
    }
}

impl PairEnd {
    fn activity(&self) -> Activity {
        let activity = Activity::of(Part::MeshCalls)
            .for_service(&self.destination)
            .named(&self.source);
        match self.end {
            CallEnd::Source => activity.in_datacenter(&self.datacenter),
            CallEnd::Destination => activity.inbound(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tribune_mesh_model::outcomes::Counts;
    use tribune_reporting::{Cause, TRACKERS_MAX};

    use super::*;

    fn three_failures(end: CallEnd, datacenter: &str) -> CallOutcomes {
        CallOutcomes {
            end,
            source: "web".to_owned(),
            destination: "db".to_owned(),
            datacenter: datacenter.to_owned(),
            counts: Counts {
                attempts: 3,
                failures: 3,
            },
            last_failure: Some(Failure::new(Cause::Unknown, &"an error")),
        }
    }

    #[test]
    fn the_ends_of_a_call_and_the_datacenters_of_a_service_are_counted_apart() {
        let outcomes = Outcomes::default();
        let trackers = CallTrackers::default();
        let reports = vec![
            three_failures(CallEnd::Source, "dc1"),
            three_failures(CallEnd::Source, "dc2"),
            three_failures(CallEnd::Destination, ""),
        ];
        trackers.record(&outcomes, "dc1", reports);
        outcomes.sample();

        let rows = outcomes.activities();
        assert_eq!(rows.len(), 3);
        let local = Activity::of(Part::MeshCalls).for_service("db").named("web");
        let remote = local.clone().in_datacenter("dc2");
        for activity in [local.clone(), local.inbound(), remote] {
            let row = rows.iter().find(|row| row.activity == activity).unwrap();
            assert_eq!(row.minute.failures, 3);
        }
    }

    #[test]
    fn a_proxy_cannot_make_the_agent_track_any_number_of_pairs() {
        let outcomes = Outcomes::default();
        let to = |number: usize| CallOutcomes {
            destination: number.to_string(),
            ..three_failures(CallEnd::Source, "dc1")
        };
        let trackers = CallTrackers::default();
        trackers.record(&outcomes, "dc1", (0..TRACKERS_MAX + 5).map(to).collect());
        outcomes.sample();
        assert!((1..=TRACKERS_MAX).contains(&outcomes.activities().len()));
    }
}
