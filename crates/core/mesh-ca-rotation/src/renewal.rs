//! Decides when the leader checks the root certificates of the mesh's CA, and when it replaces the
//! active root, which is the one that signs new certificates.

use std::time::Duration;

use tribune_state::mesh_ca::CaRoot;

use crate::CaContext;
use crate::context::made_at_s;

/// The leader periodically updates the CA's state, for example to replace old roots and to record
/// new datacenters. This is the longest time between two of these runs.
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The leader regularly checks whether a CA root must be replaced or can be removed. It does so at
/// least this many times within the lifetime of a certificate, so that it reacts promptly even if
/// lifetimes are short. If service and agent certificates have different lifetimes, the shorter one
/// counts.
const CHECKS_PER_LIFE: u32 = 50;
/// The longest time for which the leader postpones the rotation of a CA root, once the wall clock
/// says that the rotation is due.
///
/// A rotation is due after half of the root's lifetime. The wall clock may be wrong, so the leader
/// also waits until the cluster has accumulated that much uptime since it stored the root. After a
/// restore or a long downtime, the uptime is far less than the root's real age. Without this limit,
/// the root could then expire before it is rotated.
const OVERDUE_TIME_MAX: Duration = Duration::from_hours(7 * 24);
/// When the wall clock says that a CA root is due for rotation, the leader may postpone the
/// rotation in case that clock is wrong. It postpones by at most the root's lifetime divided by
/// this number, so that the root is still replaced well before it expires.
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
    /// Returns true if the leader should replace the CA root. `now` comes from the monotonic clock.
    ///
    /// A root is due once half of its lifetime has passed by the wall clock. But if that clock is
    /// ahead, the new root would get a start date in the future. So the leader also waits until the
    /// cluster has really been running for half of the root's lifetime since it stored the root.
    ///
    /// The wall clock may be right after all, for example if the cluster was down for a long time.
    /// So the leader stops waiting after at most `OVERDUE_TIME_MAX`, to keep the root from
    /// expiring.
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
