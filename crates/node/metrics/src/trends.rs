//! The history of a cluster and its services over the last hour, kept in the memory of one server.
//!
//! For services, only the current instance counts are stored, plus one shared ring buffer of
//! changes. Each change holds the counts from before it, so a service's history is rebuilt by
//! walking backwards from the present. A service that stays the same needs no history.
//!
//! Invariant: every change after `ServiceHistory::since_s` is in the ring. When the ring is full,
//! the history gets shorter, but never wrong.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tribune_api::listing::HealthCounts;
use tribune_api::operator::trends::{ClusterPoint, ServicePoint};

/// For how many seconds the past metrics of the cluster and of its services are kept.
const SPAN_S: u64 = 3600;
/// How many samples of the cluster's metrics are kept: one for every ten seconds of the last hour.
const TREND_POINTS_MAX: usize = 360;
/// How many changes to the instance counts of services are remembered, for all services together.
/// They take 768 KiB, and cover an hour if 90 services change every ten seconds.
const TREND_CHANGES_MAX: usize = 32_768;

#[derive(Debug, Default)]
pub struct Trends {
    cluster: Mutex<VecDeque<ClusterPoint>>,
    services: Mutex<ServiceHistory>,
    /// Service names are stored as hashes, so that long names take no extra memory.
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct ServiceHistory {
    /// `changes` contains every change to the services' instance counts since this time. It is
    /// `None` until the counts are first recorded.
    since_s: Option<u64>,
    /// The latest number of passing and total instances of each service, by the hash of the
    /// service's name.
    current: HashMap<u64, Counts>,
    /// The recent changes to the number of passing and total instances of each service, oldest
    /// first.
    changes: VecDeque<Change>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    passing: u32,
    total: u32,
}

#[derive(Debug)]
struct Change {
    time_s: u64,
    /// The hash of the service's name.
    service: u64,
    before: Counts,
}

impl Trends {
    pub fn record_cluster(&self, point: ClusterPoint) {
        let mut points = lock(&self.cluster);
        // Drop points older than an hour, and points from the future in case the clock was set
        // back.
        points.retain(|old| old.time < point.time && point.time - old.time < SPAN_S);
        if points.len() == TREND_POINTS_MAX {
            points.pop_front();
        }
        points.push_back(point);
    }

    pub fn cluster(&self) -> Vec<ClusterPoint> {
        lock(&self.cluster).clone().into()
    }

    /// Records the instance counts of all services. A service that is not listed has no instances.
    pub fn record_services(&self, time_s: u64, services: &BTreeMap<&str, HealthCounts>) {
        let to_u32 = |count| u32::try_from(count).unwrap_or(u32::MAX);
        let hashed_counts = services.iter().map(|(name, health)| {
            let counts = Counts {
                passing: to_u32(health.passing),
                total: to_u32(health.passing + health.warning + health.critical),
            };
            (self.hasher.hash_one(name), counts)
        });
        let new: HashMap<u64, Counts> = hashed_counts.collect();

        let ServiceHistory {
            since_s,
            current,
            changes,
        } = &mut *lock(&self.services);
        let old = std::mem::replace(current, new);
        let Some(complete_since_s) = since_s else {
            // This is the first call, so there is nothing to compare with. The history begins now.
            *since_s = Some(time_s);
            return;
        };

        let changed_or_removed = old
            .iter()
            .filter(|(service, counts)| current.get(service) != Some(counts));
        let added = current.keys().filter(|service| !old.contains_key(service));
        for &service in changed_or_removed.map(|(service, _)| service).chain(added) {
            if changes.len() == TREND_CHANGES_MAX
                && let Some(dropped) = changes.pop_front()
            {
                // The history is now complete only from the dropped change onwards.
                *complete_since_s = dropped.time_s;
            }
            let before = old.get(&service).copied().unwrap_or_default();
            changes.push_back(Change {
                time_s,
                service,
                before,
            });
        }
    }

    /// Returns how many instances a service had over the last hour. `name` is case-sensitive,
    /// because the ACL check on service names is too.
    pub fn service(&self, name: &str, now_s: u64) -> Vec<ServicePoint> {
        let service = self.hasher.hash_one(name);
        let history = lock(&self.services);
        let Some(since_s) = history.since_s else {
            return Vec::new();
        };
        let start_s = since_s.clamp(now_s.saturating_sub(SPAN_S), now_s);
        let point = |time, Counts { passing, total }| ServicePoint {
            time,
            passing,
            total,
        };
        let mut counts = history.current.get(&service).copied().unwrap_or_default();
        let mut points = Vec::new();
        let mut time_s = now_s;
        let newest_first = history
            .changes
            .iter()
            .rev()
            .take_while(|change| change.time_s > start_s);
        for change in newest_first.filter(|change| change.service == service) {
            // We walk backwards through the service's history, so each point must be no later than
            // the one before. Enforce that with `min`, because the timestamps are out of order if
            // the system clock was set back.
            time_s = time_s.min(change.time_s);
            points.push(point(time_s, counts));
            counts = change.before;
        }
        points.push(point(start_s, counts));
        points.reverse();
        points
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each service also has one critical instance.
    fn record(trends: &Trends, time_s: u64, all: &[(&str, usize)]) {
        let counts = |passing| HealthCounts {
            passing,
            warning: 0,
            critical: 1,
        };
        trends.record_services(
            time_s,
            &all.iter().map(|entry| (entry.0, counts(entry.1))).collect(),
        );
    }

    fn points(trends: &Trends, name: &str, now_s: u64) -> Vec<(u64, u32, u32)> {
        trends
            .service(name, now_s)
            .iter()
            .map(|point| (point.time, point.passing, point.total))
            .collect()
    }

    #[test]
    fn a_service_has_a_point_for_each_change_in_the_last_hour() {
        let trends = Trends::default();
        assert!(points(&trends, "web", 5).is_empty());
        record(&trends, 10, &[("web", 2)]);
        record(&trends, 20, &[("web", 2), ("db", 1)]);
        record(&trends, 30, &[("web", 1)]);
        assert_eq!(points(&trends, "web", 40), [(10, 2, 3), (30, 1, 2)]);
        assert_eq!(
            points(&trends, "db", 40),
            [(10, 0, 0), (20, 1, 2), (30, 0, 0)]
        );
        assert_eq!(points(&trends, "db", SPAN_S + 25), [(25, 1, 2), (30, 0, 0)]);
        assert_eq!(points(&trends, "WEB", 40), [(10, 0, 0)]);
    }

    #[test]
    fn too_many_changes_shorten_the_history() {
        let trends = Trends::default();
        record(&trends, 10, &[("web", 2)]);
        record(&trends, 20, &[("web", 1)]);
        for round in 0..TREND_CHANGES_MAX {
            record(&trends, 30, &[("web", 1), ("db", round)]);
        }
        assert_eq!(lock(&trends.services).changes.len(), TREND_CHANGES_MAX);
        assert_eq!(points(&trends, "web", 40), [(20, 1, 2)]);
    }

    #[test]
    fn the_points_of_the_cluster_are_limited_and_sorted() {
        let trends = Trends::default();
        let record = |time| {
            trends.record_cluster(ClusterPoint {
                time,
                ..ClusterPoint::default()
            });
            trends
                .cluster()
                .iter()
                .map(|point| point.time)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (0..400).map(|time| record(time).len()).max(),
            Some(TREND_POINTS_MAX)
        );
        assert_eq!(record(41), [40, 41]);
        assert_eq!(record(SPAN_S + 40), [41, SPAN_S + 40]);
    }
}
