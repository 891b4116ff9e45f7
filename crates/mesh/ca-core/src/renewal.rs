//! Decides when the leader looks at the roots, and when it replaces the active one.

use std::time::Duration;

use crate::CaSite;

/// With long-lived certificates, the leader still notices a new datacenter within this time.
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The leader looks this often in the life of a certificate, so that holds end on time.
const LOOKS_PER_LIFE: u32 = 50;
/// The root must look overdue for this long, but at most for a tenth of a leaf's life, before it is
/// replaced. A root from a clock that is briefly ahead would not be valid yet.
const OVERDUE_TIME_MAX: Duration = Duration::from_hours(1);

/// The pause between two looks of the leader.
pub fn interval(site: CaSite<'_>) -> Duration {
    INTERVAL_MAX.min(shorter_life(site) / LOOKS_PER_LIFE)
}

/// Watches the age of the active root. A new leader starts with the default.
#[derive(Debug, Default)]
pub struct RootRenewal {
    overdue_since: Option<Duration>,
}

impl RootRenewal {
    /// True if the leader should replace the root now. `now` comes from the monotonic clock.
    pub fn is_due(&mut self, site: CaSite<'_>, now: Duration) -> bool {
        let active = site.view.connect().active();
        if !active.is_some_and(|root| site.is_past_half_life(root.not_before_s, root.not_after_s)) {
            self.overdue_since = None;
            return false;
        }
        let since = *self.overdue_since.get_or_insert(now);
        if now.saturating_sub(since) < OVERDUE_TIME_MAX.min(shorter_life(site) / 10) {
            return false;
        }
        self.overdue_since = None;
        true
    }
}

fn shorter_life(site: CaSite<'_>) -> Duration {
    site.service_life.min(site.agent_life)
}
