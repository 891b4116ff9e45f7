//! The activities of one process.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tribune_outcomes::balancer::BalancerState;
use tribune_outcomes::{
    Activity, ActivityReport, REPORT_ROUTES_MAX, Record, Report, Reporter, UnresolvedNames,
};
use tribune_sorted::SortedMap;

use crate::tracker::Tracker;

/// Records the successes and failures of one process, for each of its *activities*: things that it
/// does repeatedly, such as answering DNS lookups for one service. Clones share the records.
#[derive(Clone, Debug, Default)]
pub struct Outcomes {
    shared: Arc<Mutex<Registry>>,
}

#[derive(Debug)]
struct Registry {
    started_at: Instant,
    trackers: SortedMap<Activity, Tracker>,
    balancers: SortedMap<String, BalancerState>,
    unresolved_names: UnresolvedNames,
    are_reports_refused: bool,
}

impl Default for Registry {
    fn default() -> Registry {
        Registry {
            started_at: Instant::now(),
            trackers: SortedMap::new(),
            balancers: SortedMap::new(),
            unresolved_names: UnresolvedNames::default(),
            are_reports_refused: false,
        }
    }
}

impl Registry {
    /// Returns a report for each record that `is_listed` selects. The second argument of
    /// `is_listed` is the current time.
    fn rows(&self, mut is_listed: impl FnMut(&Record, Duration) -> bool) -> Vec<ActivityReport> {
        let now = self.started_at.elapsed();
        let reports = self.trackers.values().filter_map(|tracker| {
            tracker.read(|record| is_listed(record, now).then(|| record.report(now)))
        });
        reports.collect()
    }
}

impl Outcomes {
    /// Returns the tracker of an activity, and creates it if needed. This takes a lock, so callers
    /// should keep the tracker instead of asking again. If clients choose the activity's name, use
    /// [`crate::TrackerTable`], which limits the number of trackers.
    pub fn tracker(&self, activity: Activity) -> Tracker {
        let mut registry = self.registry();
        let entry = registry.trackers.entry(activity);
        entry
            .or_insert_with_key(|activity| Tracker::new(activity.clone()))
            .clone()
    }

    /// Sets what the reports say about one of this process's balancers.
    pub fn set_balancer(&self, state: BalancerState) {
        let address = state.address.clone();
        self.registry().balancers.insert(address, state);
    }

    pub fn remove_balancer(&self, address: &str) {
        self.registry().balancers.remove(address);
    }

    /// Returns a report for each activity that was attempted in the last minute or is still
    /// failing, as of the last call of [`Outcomes::sample`].
    pub fn activities(&self) -> Vec<ActivityReport> {
        self.registry().rows(|record, _| record.is_in_use())
    }

    /// Samples the outcomes of each activity, and forgets those whose trackers were dropped.
    pub fn sample(&self) {
        let mut registry = self.registry();
        let now = registry.started_at.elapsed();
        registry.trackers.retain(|_, tracker| !tracker.is_unused());
        for tracker in registry.trackers.values() {
            tracker.sample(now);
        }
    }

    /// Builds this process's report. It covers the activities up to the last call of `sample`, and
    /// the state of the load balancers. It lists at most `REPORT_ROUTES_MAX` working routes,
    /// because no more fit into a message to the servers.
    pub fn report(&self, reporter: Reporter) -> Report {
        let mut registry = self.registry();
        let mut working_routes = 0;
        let mut activities = registry.rows(|record, now| {
            if record.is_working_route(now) {
                working_routes += 1;
                working_routes <= REPORT_ROUTES_MAX
            } else {
                record.is_in_use()
            }
        });
        registry.unresolved_names.track_and_filter(&mut activities);
        let balancers = registry.balancers.values().cloned().collect();
        Report::new(reporter, activities, balancers)
    }

    /// Returns the service names to ask a server about, because looking them up has found nothing.
    /// Names that the server has never seen are kept out of the reports.
    pub fn names_to_ask_about(&self) -> Vec<String> {
        let now = self.now();
        self.registry().unresolved_names.names_to_ask_about(now)
    }

    /// Records which of the `asked` service names the server has never seen. Failed lookups are
    /// then reported only for the other names.
    pub fn record_never_seen(&self, asked: &[String], never_seen: &[String]) {
        let now = self.now();
        let names = &mut self.registry().unresolved_names;
        names.record_answer(now, asked, never_seen);
    }

    /// True if the last report that got an answer was refused. Servers that run an older version of
    /// Tribune refuse all reports.
    pub fn are_reports_refused(&self) -> bool {
        self.registry().are_reports_refused
    }

    pub(crate) fn set_reports_refused(&self, are_refused: bool) {
        self.registry().are_reports_refused = are_refused;
    }

    /// The time since this registry was created, which is the clock of its records.
    pub(crate) fn now(&self) -> Duration {
        self.registry().started_at.elapsed()
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tribune_outcomes::{Cause, Part};

    use super::*;

    async fn failures_after(outcomes: &Outcomes, seconds: u64) -> Vec<String> {
        for _ in 0..seconds {
            outcomes.sample();
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        let activities = outcomes.report(Reporter::default()).activities;
        let failures = activities.into_iter().filter_map(|row| row.last_failure);
        failures.map(|last| last.failure.error).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_outcome_of_a_job_stands_until_its_tracker_is_dropped() {
        let outcomes = Outcomes::default();
        let reload = outcomes.tracker(Activity::of(Part::Reload));
        reload.failed(Cause::Unknown, &"first");
        reload.succeeded();
        assert!(failures_after(&outcomes, 10).await.is_empty());

        reload.succeeded();
        reload.failed(Cause::Unknown, &"second");
        assert_eq!(failures_after(&outcomes, 100).await, ["second"]);

        drop(reload);
        assert!(failures_after(&outcomes, 1).await.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_report_skips_only_routes_that_would_not_fit() {
        let outcomes = Outcomes::default();
        outcomes.set_balancer(BalancerState::default());
        let route = |number: usize| {
            outcomes.tracker(Activity {
                name: format!("{number:04}"),
                ..Activity::of(Part::Route)
            })
        };
        let working: Vec<Tracker> = (0..2 * REPORT_ROUTES_MAX).map(route).collect();
        working.iter().for_each(Tracker::succeeded);
        let last = route(9999);
        for _ in 0..10 {
            last.failed(Cause::Unknown, &"refused");
            outcomes.sample();
            tokio::time::advance(Duration::from_secs(1)).await;
        }

        let report = outcomes.report(Reporter::default());
        assert_eq!(report.failing().count(), 1);
        let first_routes = &outcomes.activities()[..REPORT_ROUTES_MAX];
        assert_eq!(report.activities[1..], *first_routes);
        let received = Report::from_json(&report.into_json()).unwrap();
        assert!(received.activities.len() < REPORT_ROUTES_MAX);
    }
}
