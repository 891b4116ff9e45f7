//! Chooses among the backends of a route. One without a working instance leaves its share to the
//! others, and one without a share gets nothing.

use smallvec::SmallVec;
use tribune_balancer::proxy::router::now;
use tribune_balancer::{Selection, Target};
use tribune_routes::model::Forward;

use crate::plan::PlannedSplit;

/// The position of the split for a random number or a hash. `preferred` wins if it gets any
/// requests now.
pub(crate) fn choose(
    forward: &Forward,
    splits: &[PlannedSplit],
    random: u64,
    preferred: Option<usize>,
) -> usize {
    let now = now();
    let works = |target: &&Target| !target.is_ejected(now) && !target.instance.is_drained;
    let working = |selection: &Selection| selection.targets().filter(works).count();
    let doubtful =
        |selection: &Selection| selection.targets().count() + usize::from(!selection.is_known);
    // Without any instance, the client learns that from a split that should have had one.
    let counters: [&dyn Fn(&Selection) -> usize; 3] = [&working, &doubtful, &|_| 1];
    for counter in counters {
        let count =
            |split: &PlannedSplit| split.slot.selection().map_or(0, |known| counter(&known));
        let counts: SmallVec<[usize; 8]> = splits.iter().map(count).collect();
        let count_at = |position: usize| counts.get(position).copied().unwrap_or(0);
        let has_weight = |position: &usize| {
            forward.weights(count_at).nth(*position).is_some_and(|weight| weight > 0)
        };
        if forward.weights(count_at).any(|weight| weight > 0) {
            return preferred.filter(has_weight).unwrap_or_else(|| forward.pick(random, count_at));
        }
    }
    0
}
