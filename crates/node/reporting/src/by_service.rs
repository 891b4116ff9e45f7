//! Trackers for a part whose clients name the services, as in DNS. Clients can invent any number of
//! names, so the number of trackers is limited.

use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use foldhash::HashMap;
use tribune_outcomes::{Activity, Part, Record};

use crate::registry::Outcomes;
use crate::tracker::Tracker;

/// The most services that are tracked. Few agents are asked for more than a few hundred.
const SERVICES_MAX: usize = 2000;
/// How often a full table is cleared of the services that matter least.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct ServiceTrackers {
    outcomes: Outcomes,
    part: Part,
    table: RwLock<Table>,
}

#[derive(Debug, Default)]
struct Table {
    trackers: HashMap<String, Tracker>,
    next_cleanup_at: Duration,
}

impl ServiceTrackers {
    pub fn new(outcomes: &Outcomes, part: Part) -> ServiceTrackers {
        ServiceTrackers {
            outcomes: outcomes.clone(),
            part,
            table: RwLock::default(),
        }
    }

    /// Calls `count` with the tracker of `service`, unless too many services are tracked.
    #[inline]
    pub fn with(&self, service: &str, count: impl FnOnce(&Tracker)) {
        let table = self.table.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(tracker) = table.trackers.get(service) {
            return count(tracker);
        }
        drop(table);
        if let Some(tracker) = self.insert(service) {
            count(&tracker);
        }
    }

    fn insert(&self, service: &str) -> Option<Tracker> {
        let now = self.outcomes.now();
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        if table.trackers.len() >= SERVICES_MAX && now >= table.next_cleanup_at {
            table.next_cleanup_at = now + CLEANUP_INTERVAL;
            table
                .trackers
                .retain(|_, tracker| tracker.read(is_real_and_in_use));
        }
        if table.trackers.len() >= SERVICES_MAX {
            return None;
        }
        let activity = Activity::of(self.part).for_service(service);
        let tracker = self.outcomes.tracker(activity);
        table.trackers.insert(service.to_owned(), tracker.clone());
        Some(tracker)
    }
}

fn is_real_and_in_use(record: &Record) -> bool {
    record.has_succeeded() && record.is_in_use()
}

#[cfg(test)]
mod tests {
    use tribune_outcomes::Cause;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn invented_names_do_not_displace_a_service_in_use() {
        let outcomes = Outcomes::default();
        let trackers = ServiceTrackers::new(&outcomes, Part::Dns);
        trackers.with("web", Tracker::succeeded);
        outcomes.sample();
        for number in 0..10 * SERVICES_MAX {
            let fail = |tracker: &Tracker| tracker.failed(Cause::NoInstance, &"none");
            trackers.with(&format!("invented-{number}"), fail);
        }
        outcomes.sample();

        let activities = outcomes.activities();
        assert_eq!(activities.len(), SERVICES_MAX);
        assert!(activities.iter().any(|row| row.activity.service == "web"));
    }
}
