//! The parts of a replica, and the facts that follow from several of them. A *replica* is the core
//! of a server: Raft consensus, the replicated state and the leader's tasks.

use crate::clock::{Clock, ClockSkew};
use crate::config::ReplicaConfig;
use crate::effect::Role;
use crate::known_servers::Membership;
use crate::leader::disk_space::DiskSpace;
use crate::leader::{Leader, LeaderContext};
use crate::replica::leadership::Leadership;
use crate::replica::log::ReplicatedLog;
use crate::replica::open_requests::OpenRequests;
use crate::replica::outbox::Outbox;

pub(crate) struct ReplicaState {
    pub(super) config: ReplicaConfig,
    pub(super) clock: Clock,
    /// Detects whether this server's wall clock differs from the leader's.
    pub(super) clock_skew: ClockSkew,
    pub(crate) log: ReplicatedLog,
    /// What this server knows about the other servers.
    pub(super) membership: Membership,
    /// The requests of this server's clients that wait for the leader.
    pub(super) requests: OpenRequests,
    /// The data that this server needs only while it leads.
    pub(super) leadership: Leadership,
    pub(super) role: Role,
    /// The messages for other servers. They are held back until the end of `Replica::step`, when
    /// the threads that serve reads have been given the new state. Otherwise a client could see a
    /// write on a follower, and then miss it in a read on this server.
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

    /// True if this server may answer a request for its vote. It may not in two cases:
    ///
    /// - It started less than one election timeout ago. Before the restart, it may have confirmed a
    ///   leader's read lease, which relies on this server not voting for that long.
    /// - It does not know the members of the cluster yet, and so cannot tell who may ask for a
    ///   vote.
    pub(super) fn may_vote(&self) -> bool {
        self.clock.now() >= self.clock.election_timeout()
            && !self.log.consensus.members().is_empty()
    }

    pub(super) fn disk_space(&self) -> DiskSpace {
        self.leadership.tasks.writes.disk_space()
    }

    /// Returns the leader's tasks, together with the other parts of the replica that they need.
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
