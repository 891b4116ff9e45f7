//! Decides when the certificate of a service is renewed. Every `random` argument is a uniformly
//! distributed number, which the caller supplies.

use std::ops::Range;

/// The longest pause before a request that has failed is repeated.
const PAUSE_MS_MAX: u64 = 8000;

/// The renewal schedule of one certificate. The default value is due immediately.
#[derive(Clone, Debug, Default)]
pub struct Renewal {
    /// The wall-clock time at which the certificate is to be renewed.
    due_ms: u64,
    /// The wall-clock time at which `due_ms` was chosen. If the clock later shows an earlier time
    /// than this, it must have been set back.
    planned_at_ms: u64,
    /// The id of the CA root that was active when the certificate's renewal was scheduled. If a
    /// different root becomes active, the renewal is brought forward.
    root: String,
    /// True if an attempt to renew the certificate has failed.
    has_failed: bool,
}

impl Renewal {
    /// Schedules the renewal of a new certificate at 60 to 90 percent of its remaining lifetime.
    /// `end_s` is when the certificate expires, in seconds since 1970.
    pub fn after_signing(root: &str, end_s: u64, now_ms: u64, random: u64) -> Renewal {
        let life_ms = (end_s * 1000).saturating_sub(now_ms);
        let wait_ms = life_ms * 6 / 10 + below(random, life_ms * 3 / 10);
        Renewal {
            due_ms: now_ms + wait_ms.max(1000),
            planned_at_ms: now_ms,
            root: root.to_owned(),
            has_failed: false,
        }
    }

    /// Returns true once the scheduled time has come. Also returns true if the clock was set back
    /// to before the renewal was scheduled, because the scheduled time then came from a clock that
    /// may have been wrong.
    pub fn is_due(&self, now_ms: u64) -> bool {
        !self.waiting_period_ms().contains(&now_ms)
    }

    /// Returns the range of wall-clock times during which the certificate's renewal is scheduled,
    /// but not yet due.
    pub fn waiting_period_ms(&self) -> Range<u64> {
        self.planned_at_ms..self.due_ms
    }

    pub fn due_ms(&self) -> u64 {
        self.due_ms
    }

    /// Returns true if `active_root` was already the active CA root when the certificate's renewal
    /// time was chosen. If not, the root has been rotated, and the renewal must be brought forward.
    pub fn knows_root(&self, active_root: &str) -> bool {
        self.root == active_root
    }

    /// Brings the certificate's renewal forward after the CA root has been rotated, to a random
    /// time within `spread_ms`. The random delay keeps all agents together from asking faster than
    /// one server can sign.
    pub fn follow_root(&mut self, active_root: &str, spread_ms: u64, now_ms: u64, random: u64) {
        self.due_ms = self.due_ms.min(now_ms + below(random, spread_ms));
        active_root.clone_into(&mut self.root);
    }

    /// Schedules a retry after a failed renewal, while the old certificate stays in use. Returns
    /// true for the first failure, which is worth a warning.
    pub fn postpone(&mut self, now_ms: u64, random: u64) -> bool {
        self.due_ms = now_ms + below(random, PAUSE_MS_MAX);
        self.planned_at_ms = now_ms;
        let is_first_failure = !self.has_failed;
        self.has_failed = true;
        is_first_failure
    }

    /// Returns how long to pause while the servers are at their signing rate limit. The pause grows
    /// with the time that the caller has already waited.
    pub fn busy_pause_ms(waited_ms: u64, random: u64) -> u64 {
        below(random, (waited_ms + 500).min(PAUSE_MS_MAX))
    }
}

/// Maps `random` to a number below `limit`, or to 0 if `limit` is 0.
fn below(random: u64, limit: u64) -> u64 {
    random % limit.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_renewed_before_it_expires_and_a_failure_is_repeated_within_seconds() {
        for random in [0, 29_999, u64::MAX] {
            let mut renewal = Renewal::after_signing("root", 100, 0, random);
            assert!((60_000..90_000).contains(&renewal.due_ms()));
            for now_ms in [90_000, 9_000_000] {
                renewal.postpone(now_ms, random);
                assert!(renewal.due_ms() < now_ms + 8000);
                assert!(Renewal::busy_pause_ms(now_ms, random) < 8000);
            }
        }
    }

    #[test]
    fn a_plan_from_a_clock_that_was_ahead_is_due_at_once() {
        let mut renewal = Renewal::after_signing("root", 9100, 9_000_000, 0);
        assert!(!renewal.is_due(9_000_000));
        assert!(renewal.is_due(1000));

        renewal.postpone(1000, 500);
        assert!(!renewal.is_due(1499));
        assert!(renewal.is_due(1500));
    }
}
