//! No clock makes the cluster's data older than it is, so nothing is removed early for its age.

use std::time::Duration;

use tribune_state::{Index, View};

use super::{RuleResult, hold};

/// The age may be too high by the jumps of monotonic clocks. A wall clock jumps by much more.
const ERROR_MAX: Duration = Duration::from_secs(3600);

/// A server publishes a state at this time since the world began.
pub fn published(now: Duration, view: &View) -> RuleResult {
    let Some(clock) = &view.system().age_clock else {
        return Ok(());
    };
    let age = Duration::from_millis(clock.age_ms(Index(0)));
    hold("a wrong clock ages nothing", age <= now + ERROR_MAX, || {
        format!("the first entry counts as {age:?} old after {now:?}")
    })
}
