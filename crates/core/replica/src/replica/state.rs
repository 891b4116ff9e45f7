//! The parts of a replica, and the facts that follow from several of them.

use crate::clock::{Clock, ClockSkew};
use crate::config::ReplicaConfig;
use crate::effect::Role;
use crate::leader::disk_space::DiskSpace;
use crate::leader::{Leader, LeaderContext};
use crate::membership::Membership;
use crate::replica::leadership::Leadership;
use crate::replica::log::ReplicatedLog;
use crate::replica::open_requests::OpenRequests;
use crate::replica::outbox::Outbox;

pub(crate) struct ReplicaState {
    pub(super) config: ReplicaConfig,
    pub(super) clock: Clock,
    pub(super) clock_skew: ClockSkew,
    pub(crate) log: ReplicatedLog,
    pub(super) membership: Membership,
    pub(super) requests: OpenRequests,
    pub(super) leadership: Leadership,
    pub(super) role: Role,
    pub(super) outbox: Outbox,
}

impl ReplicaState {
    /// True if this server is still the leader. This asks Raft, because `role.is_leader` is updated
    /// later and misses a loss of leadership in the messages that were just processed.
    pub(super) fn leads(&self) -> bool {
        self.role.is_leader
            && self.log.consensus.is_elected()
            && self.log.consensus.term() == self.role.term
    }

    /// False during the first election timeout after a start, when a vote could break a leader's
    /// lease, and while this server does not know the members.
    pub(super) fn may_vote(&self) -> bool {
        self.clock.now() >= self.clock.election_timeout()
            && !self.log.consensus.members().is_empty()
    }

    pub(super) fn disk_space(&self) -> DiskSpace {
        self.leadership.tasks.writes.disk_space()
    }

    pub(super) fn leader_context(&mut self) -> (&mut Leader, LeaderContext<'_>) {
        let ReplicatedLog {
            consensus, apply, ..
        } = &mut self.log;
        (
            &mut self.leadership.tasks,
            LeaderContext {
                now: self.clock.now(),
                consensus,
                apply,
            },
        )
    }
}
