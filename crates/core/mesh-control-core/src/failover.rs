//! Orders the targets of a failover, which are the alternative destinations of a call.
//!
//! A proxy takes the first target that has a healthy instance. But it cannot see that a list of
//! instances is outdated, or that the service behind a gateway is failing. So its agent ranks the
//! targets, and moves the doubtful ones towards the end in the plan, the proxy's configuration.
//! Every kind and version of proxy obeys that order.
//!
//! Invariant: no target is removed. A target that has moved back still gets the calls that no other
//! target can take.

use tribune_mesh_model::plan::{Plan, Source};
use tribune_ordering::Order as _;
use tribune_sorted::{SortedMap, SortedSet};

use crate::service_health::FailoverRank;

/// If the servers of another datacenter do not answer or have no leader for this long, its
/// instances are moved towards the end of the failover order. The delay keeps a leader election
/// from moving any traffic.
const UNCONFIRMED_S_MAX: u64 = 3;

#[derive(Debug, Default)]
pub(crate) struct FailoverOrder {
    /// The failover priority of each list of service instances, and whether the list is up to date.
    /// The key, a `Source`, says where the list is read from.
    sources: SortedMap<Source, SourceState>,
}

#[derive(Debug, Default)]
struct SourceState {
    /// The failover priority that was computed from the most recently read list of instances.
    rank: FailoverRank,
    confirmation: Confirmation,
}

/// Whether a list of service instances is known to be current. It is not while the servers of the
/// instances' datacenter do not answer or have no leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Confirmation {
    #[default]
    Current,
    /// The servers of the datacenter that has these instances do not answer or have no leader, so
    /// our list of the instances may be outdated. If that is still so at the time `due_s`, the
    /// instances are moved towards the end of the failover order.
    Missing { due_s: u64 },
    /// The datacenter's servers have been unreachable or leaderless for too long, so its instances
    /// are moved towards the end of the failover order.
    Overdue,
}

impl FailoverOrder {
    /// Records the result of reading the instances of a failover target. `source` identifies the
    /// target, such as a service in a certain datacenter. `rank` says how far back the target
    /// belongs in the failover order, given the health of its instances. Returns true if the
    /// failover order may have changed.
    pub fn note_reading(
        &mut self,
        source: &Source,
        rank: FailoverRank,
        is_confirmed: bool,
        now_s: u64,
    ) -> bool {
        let state = self.sources.entry(source.clone()).or_default();
        let earlier_rank = state.effective_rank();
        state.rank = rank;
        if is_confirmed {
            state.confirmation = Confirmation::Current;
        } else {
            state.miss_confirmation(now_s);
        }
        state.effective_rank() != earlier_rank
    }

    /// Records that the instances of the failover target `source` could not be read, because their
    /// datacenter's servers do not answer. Returns true if the failover order may have changed.
    ///
    /// The target moves towards the end of the failover order, because the proxy's list of its
    /// instances may be outdated. This normally happens after a short delay, during which the list
    /// is still recent enough. There is no delay if this agent has never read the instances,
    /// because the proxy's list then dates from before the agent restarted, and may be very old.
    pub fn note_failure(&mut self, source: &Source, now_s: u64) -> bool {
        if let Some(state) = self.sources.get_mut(source) {
            state.miss_confirmation(now_s);
            return false;
        }
        let state = SourceState {
            confirmation: Confirmation::Overdue,
            ..SourceState::default()
        };
        self.sources.insert(source.clone(), state);
        true
    }

    /// A failover target whose datacenter stays unreachable or leaderless for too long is moved
    /// towards the end of the failover order. Returns the earliest time at which that will happen
    /// to a target, or `None` if no target is at risk. Call [`FailoverOrder::advance_clock`] at
    /// that time.
    pub fn deadline_s(&self) -> Option<u64> {
        self.sources.values().filter_map(SourceState::due_s).min()
    }

    /// Lowers the failover priority of instances whose datacenter has been unreachable or
    /// leaderless for too long.
    pub fn advance_clock(&mut self, now_s: u64) {
        for state in self.sources.values_mut() {
            if state.due_s().is_some_and(|due_s| due_s <= now_s) {
                state.confirmation = Confirmation::Overdue;
            }
        }
    }

    /// Sorts each list of failover targets in `plan` (a proxy's configuration) by `FailoverRank`,
    /// best first. Also drops the recorded state of targets that are not in `plan`.
    pub fn arrange(&mut self, plan: &mut Plan) {
        let planned: SortedSet<&Source> =
            plan.targets.iter().map(|target| &target.source).collect();
        self.sources.retain(|source, _| planned.contains(source));
        // A failover list refers to each target by its position in `plan.targets`.
        let rank_at = |position: &usize| {
            let target = plan.targets.get(*position);
            let state = target.and_then(|target| self.sources.get(&target.source));
            state.map(SourceState::effective_rank).unwrap_or_default()
        };
        let sites = plan
            .listeners
            .iter_mut()
            .flat_map(|listener| &mut listener.sites);
        let routes = sites.flat_map(|site| &mut site.routes);
        for split in routes.flat_map(|route| &mut route.splits) {
            split.targets.order_by_key(rank_at);
        }
        // An xDS client without a sidecar has no listeners, so the loop above finds nothing for it.
        // Its failover targets for the service that it calls are in `own_targets`. Sort those in
        // the same way.
        if let Some(direct) = &mut plan.direct {
            direct.own_targets.order_by_key(rank_at);
        }
    }
}

impl SourceState {
    /// Returns the position of these instances in the failover order. `Normal` is tried first, and
    /// greater ranks are tried later.
    ///
    /// The result is normally `self.rank`, which reflects the instances' health. If their
    /// datacenter has been unreachable or leaderless for too long, the result is at least
    /// `Unconfirmed`.
    fn effective_rank(&self) -> FailoverRank {
        if self.confirmation == Confirmation::Overdue {
            return self.rank.max(FailoverRank::Unconfirmed);
        }
        self.rank
    }

    fn due_s(&self) -> Option<u64> {
        match self.confirmation {
            Confirmation::Missing { due_s } => Some(due_s),
            Confirmation::Current | Confirmation::Overdue => None,
        }
    }

    /// Records that the instances' datacenter is unreachable or has no leader. Unless it recovers
    /// within `UNCONFIRMED_S_MAX`, the instances get a lower failover priority. Repeated calls do
    /// not extend that deadline.
    fn miss_confirmation(&mut self, now_s: u64) {
        if self.confirmation == Confirmation::Current {
            self.confirmation = Confirmation::Missing {
                due_s: now_s + UNCONFIRMED_S_MAX,
            };
        }
    }
}
