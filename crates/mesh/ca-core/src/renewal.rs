//! Decides when the leader checks the roots, and when it replaces the active one.

use std::time::Duration;

use tribune_state::connect::CaRoot;

use crate::CaSite;
use crate::site::made_at_s;

/// With long-lived certificates, the leader still notices a new datacenter within this time.
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The leader checks the roots this many times in a certificate's life, so that holds end on time.
const CHECKS_PER_LIFE: u32 = 50;
/// A root may be older than the running time says, as after a restore or a long downtime. The date
/// alone replaces it once it has looked overdue for this long, or for a part of a short life.
const OVERDUE_TIME_MAX: Duration = Duration::from_hours(7 * 24);
const OVERDUE_PARTS_OF_LIFE: u32 = 20;

/// Returns how long the leader waits between two checks of the roots.
pub fn interval(site: CaSite<'_>) -> Duration {
    INTERVAL_MAX.min(shorter_life(site) / CHECKS_PER_LIFE)
}

/// Watches the age of the active root. A new leader starts with the default.
#[derive(Debug, Default)]
pub struct RootRenewal {
    overdue_since: Option<Duration>,
}

impl RootRenewal {
    /// True if the leader should replace the root now. `now` comes from the monotonic clock.
    ///
    /// The date and the running time must both say that half of the root's life is over, because a
    /// root from a clock that is ahead would not be valid yet.
    pub fn is_due(&mut self, site: CaSite<'_>, now: Duration) -> bool {
        let active = site.view.connect().active();
        let Some(root) =
            active.filter(|root| site.is_past_half_life(root.not_before_s, root.not_after_s))
        else {
            self.overdue_since = None;
            return false;
        };
        let life = Duration::from_secs(root.not_after_s.abs_diff(made_at_s(root.not_before_s)));
        let overdue_time = now.saturating_sub(*self.overdue_since.get_or_insert(now));
        let is_due = running_age(site, root) >= life / 2
            || overdue_time >= OVERDUE_TIME_MAX.min(life / OVERDUE_PARTS_OF_LIFE);
        if is_due {
            self.overdue_since = None;
        }
        is_due
    }
}

/// The time that the cluster has run with this root, at least.
fn running_age(site: CaSite<'_>, root: &CaRoot) -> Duration {
    let clock = site.view.system().age_clock.as_ref();
    Duration::from_millis(clock.map_or(0, |clock| clock.age_ms(root.create_index)))
}

fn shorter_life(site: CaSite<'_>) -> Duration {
    site.service_life.min(site.agent_life)
}
