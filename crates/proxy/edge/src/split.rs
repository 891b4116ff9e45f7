//! Chooses among the backends of a route, which are called splits. A split without a working
//! instance leaves its share to the others, and a split without a share gets no requests.

use std::time::Duration;

use smallvec::SmallVec;
use tribune_balancer::proxy::router::now;
use tribune_balancer::{Selection, Target};
use tribune_routes::model::Forward;

use crate::plan::PlannedSplit;

/// A route can divide its traffic among several backends, whose weights depend on their numbers of
/// instances. This enum says which instances are counted.
#[derive(Clone, Copy)]
enum Counting {
    /// A backend's weight is computed from only those instances that can take requests, which
    /// excludes ejected and drained ones.
    Working,
    /// Also counts the instances that have failed repeatedly or are being drained. This is the
    /// fallback if no backend has a working instance. If a backend's instances have not been
    /// fetched from the catalog yet, its count is 1, so that it can still be chosen.
    Possible,
    /// Pretends that every backend has exactly one instance, so that only the configured shares of
    /// traffic decide.
    SharesOnly,
}

impl Counting {
    fn count_all(self, splits: &[PlannedSplit], now: Duration) -> SmallVec<[usize; 8]> {
        splits.iter().map(|split| self.count(split, now)).collect()
    }

    fn count(self, split: &PlannedSplit, now: Duration) -> usize {
        // `selection` holds the backend's current instances. It is `None` if the backend's
        // connection settings, such as TLS, could not be set up.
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

/// Chooses one of the backends among which a route divides its traffic, and returns its index in
/// `splits`. The choice is weighted, and is determined by `random`, a random number or a hash.
///
/// `preferred` is the backend that the client's sticky cookie names. That backend is chosen
/// regardless of `random`, unless its current weight is zero.
pub(crate) fn choose(
    forward: &Forward,
    splits: &[PlannedSplit],
    random: u64,
    preferred: Option<usize>,
) -> usize {
    let now = now();
    // A backend's weight is computed from its configured share of the traffic and its number of
    // instances. At first, count only the working instances. If all weights are then zero, count
    // the failing and drained ones too. If they are still zero, use the configured shares alone.
    // The request will then probably fail, but at least it does not go to a backend whose
    // configured share is zero.
    for counting in [Counting::Working, Counting::Possible, Counting::SharesOnly] {
        let counts = counting.count_all(splits, now);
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

/// Chooses a backend for a retry, among those whose indexes are not in `tried`. Returns `None` if
/// none of them has both an instance and a share of the traffic.
pub(crate) fn choose_untried(
    forward: &Forward,
    splits: &[PlannedSplit],
    random: u64,
    tried: &[usize],
) -> Option<usize> {
    let now = now();
    for counting in [Counting::Working, Counting::Possible] {
        let mut counts = counting.count_all(splits, now);
        for position in tried {
            *counts.get_mut(*position)? = 0;
        }
        let count_at = |position: usize| counts.get(position).copied().unwrap_or(0);
        if forward.weights(count_at).any(|weight| weight > 0) {
            return Some(forward.pick(random, count_at));
        }
    }
    None
}

/// Counts the working instances of one of a route's backends, from which the backend's share of the
/// traffic is computed.
///
/// For a short time, a new backend whose instances are still being fetched from the catalog counts
/// as having one. If it counted as empty, the backend whose fetch finished first would get all
/// clients, and sticky cookies would keep them there.
fn working(selection: &Selection, age: Duration, now: Duration) -> usize {
    // A backend is away if the catalog lists no healthy instance, and it keeps its former ones in
    // case their agents are only restarting. Nothing checks their health meanwhile, so prefer the
    // route's other backends.
    if selection.is_away() {
        return 0;
    }
    let works = |target: &&Target| !target.is_ejected(now) && !target.instance.is_drained;
    let is_being_fetched = !selection.is_known;
    let assumed_instances = usize::from(is_being_fetched && age < UNREAD_TIME_MAX);
    selection.targets().filter(works).count() + assumed_instances
}

/// How long a new backend of a route gets its share of the requests while its instances are still
/// being fetched from the catalog. Those requests wait for the fetch. If fetching takes longer, for
/// example because no server is reachable, new requests go to the route's other backends.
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
