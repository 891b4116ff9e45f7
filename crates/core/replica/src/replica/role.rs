//! The role of this server. Requests run on other threads and cannot look into the replica, so it
//! publishes the few facts that they need: who leads, and how far this state can be trusted.

use std::time::Duration;

use super::early_requests::EarlyRequests;
use super::log::ReplicatedLog;
use super::state::ReplicaState;
use super::{leader_work, members};
use crate::disk_health::DiskHealth;
use crate::effect::{Effect, Role};
use crate::forwarding::OwnRequest;
use crate::leader::LeaderContext;
use crate::leader::disk_space::DiskSpace;

/// Publishes the role if it has changed.
pub(super) fn publish(replica: &mut ReplicaState, effects: &mut Vec<Effect>) {
    let ReplicaState {
        log: ReplicatedLog {
            apply, consensus, ..
        },
        leadership,
        role: before,
        ..
    } = &*replica;
    let last_index = consensus.last_index();
    // The state before the start had nothing outside of the log, nor what a leader replaced.
    let recovered_index = apply.recovered_index.min(last_index);
    let is_registered = apply.at() >= registered_through(replica);
    let caught_up = before.caught_up
        || (replica.log.applied_own_term() && apply.at() >= recovered_index && is_registered);
    let is_pending = consensus.is_elected() && !before.is_leader;
    let snapshot = consensus.tail().snapshot.as_ref();
    let role = Role {
        leader: if is_pending { 0 } else { consensus.leader() },
        heard_at: before.heard_at,
        is_leader: before.is_leader,
        is_member: consensus.members().contains(replica.config.id),
        caught_up,
        term: consensus.term(),
        lease_until: if is_registered {
            leadership.lease.until()
        } else {
            Duration::ZERO
        },
        committed: consensus.committed(),
        last: last_index,
        snapshot_index: snapshot.map_or(0, |snapshot| snapshot.index),
        snapshot_term: snapshot.map_or(0, |snapshot| snapshot.term),
        disk: replica.log.disk.health(),
        answered_at: replica.requests.forwarding.answered_at(),
        leader_level: leader_work::leader_level(replica),
    };
    replica.role = role;
    replica.leadership.succession.follow(role.leader);
    replica.outbox.publish_role(role, effects);
}

/// The last entry with which a new leader registered itself. Earlier states may lack its node, so
/// that the first reads of a new cluster would find nothing.
pub(super) fn registered_through(replica: &ReplicaState) -> u64 {
    if replica.role.is_leader {
        replica.leadership.tasks.state.registered_through
    } else {
        0
    }
}

/// True while this server is elected, but must not confirm the reads of others. Raft would confirm
/// them while a new cluster forms, before the leader's first entries can put it in standby. Unlike
/// its own reads, it cannot name a later index for them: a follower takes that index as committed.
pub(super) fn holds_reads(replica: &ReplicaState) -> bool {
    let consensus = &replica.log.consensus;
    if replica.leads() {
        return consensus.committed() < registered_through(replica);
    }
    consensus.is_elected() && replica.log.view().system().cluster_id.is_nil()
}

/// Starts or ends the leader's tasks; true if one of them happened. They start when the leader
/// has applied an entry of its own term. `is_idle` is true if consensus knows what is applied.
/// Until then, Raft reports a pending change of the members, which keeps the level from rising.
pub(super) fn update_leadership(
    replica: &mut ReplicaState,
    is_idle: bool,
    effects: &mut Vec<Effect>,
) -> bool {
    let is_elected = replica.log.consensus.is_elected();
    if replica.role.is_leader && (!is_elected || replica.log.consensus.term() != replica.role.term)
    {
        replica.role.is_leader = false;
        replica.leadership.end();
        leader_work::lose_writes(replica, effects);
        return true;
    }
    if is_elected
        && is_idle
        && !replica.role.is_leader
        && replica.log.applied_own_term()
        && replica
            .membership
            .is_formed(replica.log.view(), replica.log.members())
    {
        replica.role.is_leader = true;
        replica.role.term = replica.log.consensus.term();
        replica
            .leadership
            .succession
            .begin(replica.clock.now(), replica.role.term);
        let ReplicatedLog {
            consensus, apply, ..
        } = &mut replica.log;
        let context = LeaderContext {
            now: replica.clock.now(),
            consensus,
            apply,
        };
        replica.leadership.tasks.begin(context, &replica.config);
        members::begin_leading(replica, effects);
        for OwnRequest {
            request,
            work,
            origin,
        } in replica.requests.forwarding.take_all()
        {
            leader_work::carry_out(replica, request, work, Some(origin), effects);
        }
        for (from, request) in replica.requests.early.take(replica.clock.now()) {
            leader_work::serve(replica, from, request);
        }
        return true;
    }
    if !is_elected && !replica.requests.early.is_empty() {
        replica.requests.early = EarlyRequests::default();
    }
    false
}

/// The health of the disk now.
pub(super) fn disk_health(replica: &ReplicaState) -> DiskHealth {
    match replica.disk_space() {
        DiskSpace::Unwritable => DiskHealth::Unwritable,
        DiskSpace::Exhausted => DiskHealth::Full,
        _ if replica.log.consensus.has_stalled_disk() => DiskHealth::Stalled,
        DiskSpace::Low => DiskHealth::AlmostFull,
        DiskSpace::Ample => DiskHealth::Good,
    }
}
