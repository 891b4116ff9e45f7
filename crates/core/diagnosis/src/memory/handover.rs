//! A new leader knows of no failing call and no refused configuration until they are reported
//! again, and of no follower's health until it answers. Until then, or until that is overdue, what
//! the previous leader knew still counts.
//!
//! Invariant: this adds only what a leader has reported, so an election alone raises no alarm.

use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use tribune_state::mesh_traffic::BAD_CALLS_MIN;
use tribune_state::push::HeldReport;

use super::age_ms;
use crate::facts::{DeniedCalls, FailingCalls, LeaderFacts, ServerHealth, ServicePair};

/// Nodes and proxies report at least every ten seconds while something is wrong.
const HOLD_MS_MIN: u64 = 12_000;
/// The leader counts calls over a minute.
const MINUTE_MS: u64 = 60_000;
/// A server that runs answers a new leader within this time.
const FIRST_ANSWER_MS_MAX: u64 = 3000;

#[derive(Clone, Debug, Default)]
pub struct Handover {
    term: u64,
    failing: Troubles<FailingCalls>,
    denied: Troubles<DeniedCalls>,
    refusals: Troubles<HeldReport>,
    servers: KnownServers,
}

/// The Raft terms before and after the leader was asked. Its answer may be of either.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    pub before: u64,
    pub after: u64,
}

impl Handover {
    /// To be called with all answers of leaders, in their order.
    pub fn complete(&mut self, leader: &mut LeaderFacts, terms: Terms, now_ms: u64) {
        if self.term != terms.after {
            self.failing.hand_over();
            self.denied.hand_over();
            self.refusals.hand_over();
            self.servers.has_new_leader = true;
        }
        self.term = terms.before;
        if let Ok(calls) = &mut leader.calls {
            self.failing.complete(&mut calls.failing, now_ms);
            self.denied.complete(&mut calls.denied, now_ms);
        }
        if let Ok(refusals) = &mut leader.refusals {
            self.refusals.complete(refusals, now_ms);
        }
        if let Ok(servers) = &mut leader.servers {
            self.servers.complete(servers, now_ms);
        }
    }
}

/// Followers do not hear each other, so a new leader first takes the others for silent.
#[derive(Clone, Debug, Default)]
struct KnownServers {
    last: Vec<ServerHealth>,
    last_at_ms: u64,
    /// True until the leader of a new term has listed the servers.
    has_new_leader: bool,
    /// When it first did, unless `last` was too old by then.
    handed_over_at_ms: Option<u64>,
}

impl KnownServers {
    fn complete(&mut self, reported: &mut [ServerHealth], now_ms: u64) {
        if std::mem::take(&mut self.has_new_leader) {
            let is_recent = age_ms(self.last_at_ms, now_ms) < HOLD_MS_MIN;
            self.handed_over_at_ms = is_recent.then_some(now_ms);
        }
        if self
            .handed_over_at_ms
            .is_some_and(|ms| age_ms(ms, now_ms) < FIRST_ANSWER_MS_MAX)
        {
            for server in reported.iter_mut() {
                if let Some(earlier) = self.last.iter().find(|it| it.name == server.name) {
                    server.is_alive |= earlier.is_alive;
                    server.is_healthy |= earlier.is_healthy;
                }
            }
        }
        self.last = reported.to_vec();
        self.last_at_ms = now_ms;
    }
}

#[derive(Clone, Debug)]
struct Troubles<T: Trouble> {
    /// What the current leader last reported.
    current: Vec<Sighting<T>>,
    inherited: SortedMap<T::Key, Sighting<T>>,
}

#[derive(Clone, Debug)]
struct Sighting<T> {
    trouble: T,
    at_ms: u64,
    /// True once a later leader has reported it, and so knows when it ends.
    is_confirmed: bool,
}

impl<T: Trouble> Default for Troubles<T> {
    fn default() -> Self {
        Troubles {
            current: Vec::new(),
            inherited: SortedMap::new(),
        }
    }
}

impl<T: Trouble> Troubles<T> {
    fn hand_over(&mut self) {
        self.inherited.extend(
            self.current
                .drain(..)
                .map(|seen| (seen.trouble.key(), seen)),
        );
    }

    fn complete(&mut self, reported: &mut Vec<T>, now_ms: u64) {
        self.inherited
            .retain(|_, seen| age_ms(seen.at_ms, now_ms) < seen.trouble.hold_ms());
        for trouble in reported.iter_mut() {
            if let Some(earlier) = self.inherited.get_mut(&trouble.key()) {
                trouble.continue_from(&earlier.trouble, age_ms(earlier.at_ms, now_ms));
                earlier.is_confirmed = true;
            }
        }
        let sighting = |trouble: &T| Sighting {
            trouble: trouble.clone(),
            at_ms: now_ms,
            is_confirmed: false,
        };
        self.current = reported.iter().map(sighting).collect();
        for earlier in self
            .inherited
            .values()
            .filter(|earlier| !earlier.is_confirmed)
        {
            let mut trouble = earlier.trouble.clone();
            trouble.continue_from(&earlier.trouble, age_ms(earlier.at_ms, now_ms));
            reported.push(trouble);
        }
    }
}

/// Something that only the leader's memory has.
trait Trouble: Clone {
    type Key: Clone + std::fmt::Debug + Ord;

    fn key(&self) -> Self::Key;
    /// The time within which a new leader learns of it, if it goes on.
    fn hold_ms(&self) -> u64;
    /// Takes over what an earlier leader knew `elapsed_ms` ago.
    fn continue_from(&mut self, earlier: &Self, elapsed_ms: u64);
}

impl Trouble for FailingCalls {
    type Key = ServicePair;

    fn key(&self) -> Self::Key {
        self.pair()
    }

    fn hold_ms(&self) -> u64 {
        hold_of_calls_ms(self.errors)
    }

    fn continue_from(&mut self, earlier: &Self, _: u64) {
        self.since_ms = self.since_ms.min(earlier.since_ms);
    }
}

impl Trouble for DeniedCalls {
    type Key = ServicePair;

    fn key(&self) -> Self::Key {
        self.pair()
    }

    fn hold_ms(&self) -> u64 {
        hold_of_calls_ms(self.denied)
    }

    /// The new leader lists the pair from its first denial, which alone would be no problem.
    fn continue_from(&mut self, earlier: &Self, _: u64) {
        if self.denied < BAD_CALLS_MIN {
            self.allowed = earlier.allowed;
            self.denied = earlier.denied;
        }
    }
}

impl Trouble for HeldReport {
    type Key = NodeName;

    fn key(&self) -> NodeName {
        self.report.node.folded()
    }

    fn hold_ms(&self) -> u64 {
        HOLD_MS_MIN
    }

    fn continue_from(&mut self, earlier: &Self, elapsed_ms: u64) {
        self.age_ms = self.age_ms.max(earlier.age_ms.saturating_add(elapsed_ms));
    }
}

/// Rare calls take longer to be noticed again.
fn hold_of_calls_ms(bad_calls_per_minute: u64) -> u64 {
    MINUTE_MS.min(HOLD_MS_MIN + BAD_CALLS_MIN * MINUTE_MS / bad_calls_per_minute.max(1))
}
