//! Remembers the hosts of routes whose TLS handshakes fail for lack of a certificate.
//!
//! Clients such as a CDN may accept the default certificate, so a missing certificate matters only
//! while handshakes keep failing and none succeeds.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use crate::lock;

/// The most hosts that are remembered, which is as many as a report can name.
const HOSTS_MAX: usize = 50;
/// A host is reported once this many handshakes have failed, over at least `STREAK_TIME_MIN`.
const FAILURES_MIN: u32 = 3;
const STREAK_TIME_MIN: Duration = Duration::from_secs(5);
/// A host is forgotten after this long without a failed handshake.
const QUIET_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct UncoveredHosts(Mutex<BTreeMap<String, Streak>>);

struct Streak {
    first_at: Duration,
    last_at: Duration,
    failures: u32,
}

impl UncoveredHosts {
    pub fn note_failure(&self, host: String, now: Duration) {
        let mut hosts = lock(&self.0);
        hosts.retain(|_, streak| streak.is_current(now));
        if hosts.len() >= HOSTS_MAX && !hosts.contains_key(&host) {
            return;
        }
        let streak = hosts.entry(host).or_insert(Streak {
            first_at: now,
            last_at: now,
            failures: 0,
        });
        streak.last_at = now;
        streak.failures = streak.failures.saturating_add(1);
    }

    pub fn note_success(&self, server_name: &str) {
        lock(&self.0).retain(|host, _| !host.eq_ignore_ascii_case(server_name));
    }

    /// Returns the hosts whose handshakes keep failing.
    pub fn failing(&self, now: Duration) -> Vec<String> {
        let hosts = lock(&self.0);
        let failing = hosts
            .iter()
            .filter(|(_, streak)| streak.is_current(now) && streak.is_lasting());
        failing.map(|(host, _)| host.clone()).collect()
    }
}

impl Streak {
    fn is_current(&self, now: Duration) -> bool {
        now < self.last_at + QUIET_TIME_MAX
    }

    fn is_lasting(&self) -> bool {
        self.failures >= FAILURES_MIN && self.last_at >= self.first_at + STREAK_TIME_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successful_handshake_ends_the_failures_of_its_host() {
        let hosts = UncoveredHosts::default();
        for second in [0, 1, 5] {
            for host in ["a.test", "b.test"] {
                hosts.note_failure(host.to_owned(), Duration::from_secs(second));
            }
        }
        hosts.note_success("A.test");
        assert_eq!(hosts.failing(Duration::from_secs(5)), ["b.test"]);
    }

    #[test]
    fn a_host_is_reported_while_its_handshakes_keep_failing() {
        let hosts = UncoveredHosts::default();
        for second in [0, 1, 2, 5] {
            let now = Duration::from_secs(second);
            assert!(hosts.failing(now).is_empty());
            hosts.note_failure("a.test".to_owned(), now);
        }
        assert_eq!(hosts.failing(Duration::from_secs(64)), ["a.test"]);
        assert!(hosts.failing(Duration::from_secs(65)).is_empty());
    }
}
