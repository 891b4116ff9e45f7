//! Chooses among the backends of a route, which are called splits. A split without a working
//! instance leaves its share to the others, and a split without a share gets no requests.

use std::time::Duration;

use smallvec::SmallVec;
use tribune_balancer::proxy::router::now;
use tribune_balancer::{Selection, Target};
use tribune_routes::model::Forward;

use crate::plan::PlannedSplit;

/// Which instances are counted to find the weight of a split.
#[derive(Clone, Copy)]
enum Counting {
    /// Only the instances that work.
    Working,
    /// All instances, working or not. A list that has not been fetched yet counts as one.
    Possible,
    /// Every split counts as one instance, so that only the configured shares of traffic matter.
    SharesOnly,
}

impl Counting {
    fn count(self, split: &PlannedSplit, now: Duration) -> usize {
        let Some(selection) = split.slot.selection() else {
            return 0;
        };
        match self {
            Counting::Working => working(&selection, now.saturating_sub(split.planned_at), now),
            Counting::Possible => selection.targets().count() + usize::from(!selection.is_known),
            Counting::SharesOnly => 1,
        }
    }
}

/// Returns the index of the split that `random`, a random number or a hash, selects. The
/// `preferred` split is chosen instead if its current weight is not zero.
pub(crate) fn choose(
    forward: &Forward,
    splits: &[PlannedSplit],
    random: u64,
    preferred: Option<usize>,
) -> usize {
    let now = now();
    // Weight the route's backends by their working instances. If there are none, weight them by all
    // instances that might work. If there are none of those either, use the configured shares of
    // traffic alone, so that the client's error comes from a backend that is meant to get traffic.
    for counting in [Counting::Working, Counting::Possible, Counting::SharesOnly] {
        let counts: SmallVec<[usize; 8]> = splits
            .iter()
            .map(|split| counting.count(split, now))
            .collect();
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
    // No split has any weight, so fall back to the first one.
    0
}

/// Counts the working instances of one of a route's backends. While the instances of a new backend
/// are still being fetched from the catalog, the count is 1. Otherwise the backend that was fetched
/// first would get all clients, and sticky cookies would keep them there.
fn working(selection: &Selection, age: Duration, now: Duration) -> usize {
    // The instances are kept only because their agents may be restarting. No health checks run
    // meanwhile, so none of the instances counts as working.
    if selection.is_away() {
        return 0;
    }
    let works = |target: &&Target| !target.is_ejected(now) && !target.instance.is_drained;
    let is_being_fetched = !selection.is_known && age < UNREAD_TIME_MAX;
    selection.targets().filter(works).count() + usize::from(is_being_fetched)
}

/// How long a new backend of a route gets its share of the traffic while its instances are still
/// being fetched from the catalog. Fetching takes longer than this only if no server is reachable,
/// and the traffic then goes to the route's other backends.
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
