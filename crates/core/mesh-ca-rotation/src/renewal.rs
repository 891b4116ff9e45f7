//! Decides when the leader checks the root certificates of the mesh's CA, and when it replaces the
//! active root, which is the one that signs new certificates.

use std::time::Duration;

use tribune_state::connect::CaRoot;

use crate::CaContext;
use crate::context::made_at_s;

/// The longest time between two checks of the roots. Even with long-lived certificates, the leader
/// notices a new datacenter within this time.
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The leader checks the roots this many times per certificate lifetime, so that it notices
/// promptly when a root is no longer needed.
const CHECKS_PER_LIFE: u32 = 50;
/// A root is normally rotated once the cluster has been running for half of the root's lifetime.
/// After a restore or a long downtime, that would be too late. So a root is also rotated once the
/// wall clock has shown it to be past half of its lifetime for this long.
const OVERDUE_TIME_MAX: Duration = Duration::from_hours(7 * 24);
/// A short-lived root is overdue for at most its lifetime divided by this number.
const OVERDUE_PARTS_OF_LIFE: u32 = 20;

/// Returns how long the leader waits between two checks of the roots.
pub fn interval(context: CaContext<'_>) -> Duration {
    INTERVAL_MAX.min(shorter_life(context) / CHECKS_PER_LIFE)
}

/// Decides when the active root is old enough to be replaced. This state lives only in the leader's
/// memory, and is reset by an election.
#[derive(Debug, Default)]
pub struct RootRenewal {
    /// When the leader first saw that the root is past half of its lifetime, by the wall clock.
    overdue_since: Option<Duration>,
}

impl RootRenewal {
    /// Returns true if the leader should replace the root. `now` comes from the monotonic clock.
    ///
    /// The wall clock must show that half of the root's lifetime has passed. But that clock may be
    /// ahead, and would then create a root that is not valid yet. So the cluster must also have
    /// been running for half of the lifetime. Failing that, the leader waits for up to
    /// `OVERDUE_TIME_MAX` before it believes the wall clock.
    pub fn is_due(&mut self, context: CaContext<'_>, now: Duration) -> bool {
        let active = context.view.connect().active();
        let Some(root) =
            active.filter(|root| context.is_past_half_life(root.not_before_s, root.not_after_s))
        else {
            self.overdue_since = None;
            return false;
        };
        let life = Duration::from_secs(root.not_after_s.abs_diff(made_at_s(root.not_before_s)));

        let overdue_since = *self.overdue_since.get_or_insert(now);
        let overdue_time = now.saturating_sub(overdue_since);
        let overdue_time_max = OVERDUE_TIME_MAX.min(life / OVERDUE_PARTS_OF_LIFE);
        let has_run_for_half_life = running_age(context, root) >= life / 2;
        let is_due = has_run_for_half_life || overdue_time >= overdue_time_max;
        if is_due {
            self.overdue_since = None;
        }
        is_due
    }
}

/// Returns a lower bound on how long the cluster has been running since it stored this root.
fn running_age(context: CaContext<'_>, root: &CaRoot) -> Duration {
    let clock = context.view.system().age_clock.as_ref();
    Duration::from_millis(clock.map_or(0, |clock| clock.age_ms(root.create_index)))
}

/// Returns the lifetime of certificates for services or for client agents, whichever is shorter.
fn shorter_life(context: CaContext<'_>) -> Duration {
    context.service_life.min(context.agent_life)
}
