//! Chooses among the backends of a route, which are called splits. A split without a working
//! instance leaves its share to the others, and a split without a share gets no requests.

use std::time::Duration;

use smallvec::SmallVec;
use tribune_balancer::proxy::router::now;
use tribune_balancer::{Selection, Target};
use tribune_routes::model::Forward;

use crate::plan::PlannedSplit;

/// Counts the usable instances of a split, given its selection and the time since it was planned.
type InstanceCount<'a> = &'a dyn Fn(&Selection, Duration) -> usize;

/// Returns the index of the split that `random`, a random number or a hash, selects. The
/// `preferred` split is chosen instead if its current weight is not zero.
pub(crate) fn choose(
    forward: &Forward,
    splits: &[PlannedSplit],
    random: u64,
    preferred: Option<usize>,
) -> usize {
    let now = now();
    let working = |selection: &Selection, age| working(selection, age, now);
    let possible =
        |selection: &Selection, _| selection.targets().count() + usize::from(!selection.is_known);
    // Count only the working instances first, and then all that might work. If there are none at
    // all, choose by the shares alone, so that the client gets its error from a split that should
    // have had an instance.
    let counters: [InstanceCount<'_>; 3] = [&working, &possible, &|_, _| 1];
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
        if !forward.weights(count_at).any(|weight| weight > 0) {
            continue;
        }

        if let Some(position) = preferred {
            let weight = forward.weights(count_at).nth(position);
            if weight.is_some_and(|weight| weight > 0) {
                return position;
            }
        }
        return forward.pick(random, count_at);
    }
    0
}

/// Counts the working instances of a split. A new split counts as having one while the catalog is
/// being read, because clients would otherwise stick to whichever split was read first.
fn working(selection: &Selection, age: Duration, now: Duration) -> usize {
    // While the agents of all instances are away, nobody checks the instances, which may be gone.
    if selection.is_away() {
        return 0;
    }
    let works = |target: &&Target| !target.is_ejected(now) && !target.instance.is_drained;
    let is_awaited = !selection.is_known && age < UNREAD_TIME_MAX;
    selection.targets().filter(works).count() + usize::from(is_awaited)
}

/// How long a new split keeps its share while its instances are unknown. Reading the catalog takes
/// longer only if no server can be reached, and the other splits then take over.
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
