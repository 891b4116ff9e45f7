//! Chooses among the backends of a route. One without a working instance leaves its share to the
//! others, and one without a share gets nothing.

use std::time::Duration;

use smallvec::SmallVec;
use tribune_balancer::proxy::router::now;
use tribune_balancer::{Selection, Target};
use tribune_routes::model::Forward;

use crate::plan::PlannedSplit;

/// How many instances count, for a split of this age.
type InstanceCount<'a> = &'a dyn Fn(&Selection, Duration) -> usize;

/// The position of the split for a random number or a hash. `preferred` wins if it gets any
/// requests now.
pub(crate) fn choose(
    forward: &Forward,
    splits: &[PlannedSplit],
    random: u64,
    preferred: Option<usize>,
) -> usize {
    let now = now();
    let working = |selection: &Selection, age| working(selection, age, now);
    let doubtful =
        |selection: &Selection, _| selection.targets().count() + usize::from(!selection.is_known);
    // Without any instance, the client learns that from a split that should have had one.
    let counters: [InstanceCount<'_>; 3] = [&working, &doubtful, &|_, _| 1];
    for counter in counters {
        let count = |split: &PlannedSplit| {
            let age = now.saturating_sub(split.planned_at);
            split
                .slot
                .selection()
                .map_or(0, |known| counter(&known, age))
        };
        let counts: SmallVec<[usize; 8]> = splits.iter().map(count).collect();
        let count_at = |position: usize| counts.get(position).copied().unwrap_or(0);
        let has_weight = |position: &usize| {
            forward
                .weights(count_at)
                .nth(*position)
                .is_some_and(|weight| weight > 0)
        };
        if forward.weights(count_at).any(|weight| weight > 0) {
            return preferred
                .filter(has_weight)
                .unwrap_or_else(|| forward.pick(random, count_at));
        }
    }
    0
}

/// A new split keeps its share while its instances are being read, or its clients would stick to
/// whichever split was read first.
fn working(selection: &Selection, age: Duration, now: Duration) -> usize {
    // Nobody checks these instances, and they may be gone.
    if selection.is_away() {
        return 0;
    }
    let works = |target: &&Target| !target.is_ejected(now) && !target.instance.is_drained;
    let is_awaited = !selection.is_known && age < UNREAD_TIME_MAX;
    selection.targets().filter(works).count() + usize::from(is_awaited)
}

/// A read takes longer only if no server can be reached. The other splits then take over.
const UNREAD_TIME_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_counts_as_working_only_while_its_first_read_is_due() {
        let unread = Selection::default();
        let zero = Duration::ZERO;
        assert_eq!(
            [zero, UNREAD_TIME_MAX].map(|age| working(&unread, age, zero)),
            [1, 0]
        );
        assert_eq!(working(&unread.update(Vec::new(), zero), zero, zero), 0);
    }
}
