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

/// How long the instances of another datacenter keep their place in a failover while its servers do
/// not answer or have no leader. The delay prevents a leader election from moving any traffic.
const UNCONFIRMED_S_MAX: u64 = 3;

#[derive(Debug, Default)]
pub(crate) struct FailoverOrder {
    /// What is known about each source, which is where a target's list of instances is read from.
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
    /// The list may be outdated, but keeps its rank until the time `due_s`.
    Missing { due_s: u64 },
    /// The list has been unconfirmed for too long, so its target loses priority.
    Overdue,
}

impl FailoverOrder {
    /// Records `rank`, the failover priority of the instances that were just read for `source`.
    /// Returns true if the failover order may have changed.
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

    /// Records that the instances of `source` could not be read, because their datacenter's servers
    /// do not answer. Returns true if the failover order may have changed.
    ///
    /// These instances normally lose priority only after a delay. If this agent has never read
    /// them, they lose it at once, because the proxy may still use a stale list from before the
    /// agent restarted.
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

    /// When to call [`FailoverOrder::advance_clock`].
    pub fn deadline_s(&self) -> Option<u64> {
        self.sources.values().filter_map(SourceState::due_s).min()
    }

    /// Lowers the priority of the lists of instances that have been unconfirmed for too long.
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
        // For a client without a sidecar, sort only the failover targets of the called service
        // itself. The client's routes lead to other services, whose targets are sorted separately.
        if let Some(direct) = &mut plan.direct {
            direct.own_targets.order_by_key(rank_at);
        }
    }
}

impl SourceState {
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

    /// Starts the delay after which the list of instances loses priority, unless it has started.
    fn miss_confirmation(&mut self, now_s: u64) {
        if self.confirmation == Confirmation::Current {
            self.confirmation = Confirmation::Missing {
                due_s: now_s + UNCONFIRMED_S_MAX,
            };
        }
    }
}
