//! Tracks this server's role in the cluster, and starts and stops the leader's tasks.
//!
//! Requests run on other threads and cannot look into the replica, so it publishes the few facts
//! that they need as a `Role`: who leads, and how far this server's state can be trusted.
//!
//! A server is *elected* once it has won a Raft election. It *leads* only after it has also started
//! the leader's tasks, which sets `replica.role.is_leader`. That flag stays set after a lost
//! election until `update_leadership` runs. `replica.leads()` has no such lag: it also asks Raft.

use std::time::Duration;

use super::autopilot::members;
use super::early_requests::EarlyRequests;
use super::leader_work;
use super::log::ReplicatedLog;
use super::state::ReplicaState;
use crate::consensus::NO_LEADER;
use crate::disk_health::DiskHealth;
use crate::effect::{Effect, Role};
use crate::forwarding::OwnRequest;
use crate::leader::LeaderContext;
use crate::leader::disk_space::DiskSpace;

/// Recomputes this server's `Role` (who leads, and how current the state is). If it has changed,
/// passes it on to the threads that serve requests.
///
/// Call `update_leadership` first. It detects a new term by comparing Raft's term with
/// `replica.role.term`, which this function overwrites.
pub(super) fn publish(replica: &mut ReplicaState, effects: &mut Vec<Effect>) {
    let consensus = &replica.log.consensus;
    let previous = &replica.role;
    // `caught_up` means that this server has applied enough of the log since its start to serve
    // reads. It stays true, even if the server falls behind later.
    let caught_up = previous.caught_up || is_state_current(replica);
    // After winning an election, this server still has to start the work that only a leader does.
    // Until then, tell the threads that serve requests that there is no leader.
    let is_elected_but_not_leading = consensus.is_elected() && !previous.is_leader;
    let snapshot = consensus.tail().snapshot.as_ref();
    let role = Role {
        leader: if is_elected_but_not_leading {
            NO_LEADER
        } else {
            consensus.leader()
        },
        heard_at: previous.heard_at,
        is_leader: previous.is_leader,
        is_candidate_or_elected: consensus.is_candidate() || consensus.is_elected(),
        is_member: consensus.members().contains(replica.config.id),
        caught_up,
        term: consensus.term(),
        lease_until: visible_lease_end(replica),
        committed: consensus.committed(),
        last: consensus.last_index(),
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

/// Returns the time until which the threads that serve requests may answer reads without asking
/// Raft. Reads expect to find the leader in the catalog, so this returns zero until a new leader
/// has applied its own registration.
fn visible_lease_end(replica: &ReplicaState) -> Duration {
    if replica.log.apply.at() < registered_through(replica) {
        return Duration::ZERO;
    }
    let leadership = &replica.leadership;
    leadership.lease.until()
}

/// True once this server has caught up after its start, so that a read from it cannot return older
/// data than a client has seen before that start.
///
/// A leader must also have registered itself in the catalog, because reads expect to find it there.
fn is_state_current(replica: &ReplicaState) -> bool {
    let log = &replica.log;
    // After a restart, this server must apply the entries that it had on disk before it serves
    // reads. Do not wait for entries that a leader has truncated in the meantime, because no client
    // ever saw them.
    let recovered_index = log.apply.recovered_index.min(log.consensus.last_index());
    log.applied_own_term()
        && log.apply.at() >= recovered_index
        && log.apply.at() >= registered_through(replica)
}

/// The index of the last log entry with which this leader added itself to the catalog. On a
/// follower it is 0, which delays nothing.
///
/// Reads wait for this index, or the first reads in a new cluster could find an empty catalog. Each
/// kind of read has its own gate:
///
/// - `visible_lease_end` holds back the reads that the leader answers without asking Raft.
/// - `handle_confirmation` holds back the leader's reads that Raft has confirmed.
/// - `is_state_current` holds back the first reads after this server's start.
/// - `holds_reads` holds back the read index requests of followers.
pub(super) fn registered_through(replica: &ReplicaState) -> u64 {
    if replica.role.is_leader {
        replica.leadership.tasks.state.registered_through
    } else {
        0
    }
}

/// True while this server has won the election, but must not yet answer the read index requests of
/// followers.
///
/// A new leader's first log entries set up data that reads must see, such as the leader's own node
/// in the catalog. A read index must be a committed index, so the requests wait until those entries
/// are committed.
pub(super) fn holds_reads(replica: &ReplicaState) -> bool {
    let consensus = &replica.log.consensus;
    if replica.leads() {
        return consensus.committed() < registered_through(replica);
    }
    // If the cluster has no id yet, it is new. Reads must then wait for the first log entries,
    // which this server has yet to write as the leader.
    consensus.is_elected() && replica.log.view().system().cluster_id.is_nil()
}

/// Starts or stops the work that only a leader does, and returns true if it did either.
///
/// `is_idle` means that all committed entries have been applied and reported to Raft. A newly
/// elected server waits for that before it starts to lead, for the following reason. A new leader
/// upgrades the cluster's data format to one that all members support, so it must know who the
/// members are. As long as an entry is unapplied, that entry might change the members.
pub(super) fn update_leadership(
    replica: &mut ReplicaState,
    is_idle: bool,
    effects: &mut Vec<Effect>,
) -> bool {
    let is_elected = replica.log.consensus.is_elected();
    let is_same_leadership = is_elected && replica.log.consensus.term() == replica.role.term;
    if replica.role.is_leader && !is_same_leadership {
        replica.role.is_leader = false;
        replica.leadership.end();
        leader_work::lose_writes(replica, effects);
        return true;
    }
    if is_elected && is_idle && !replica.role.is_leader && is_ready_to_lead(replica) {
        start_leading(replica, effects);
        return true;
    }
    // `early` holds the requests that arrived after this server won an election, but before it was
    // ready to lead. Drop them if it has lost the leadership in the meantime.
    if !is_elected && !replica.requests.early.is_empty() {
        replica.requests.early = EarlyRequests::default();
    }
    false
}

/// True once this server has applied an entry of its own term, and the cluster has reached its
/// expected number of voters.
fn is_ready_to_lead(replica: &ReplicaState) -> bool {
    let log = &replica.log;
    log.applied_own_term() && replica.membership.is_formed(log.view(), log.members())
}

/// Starts the leader's tasks, and carries out the requests that have been waiting for a leader.
fn start_leading(replica: &mut ReplicaState, effects: &mut Vec<Effect>) {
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
}

/// Works out the current health of this server's disk, from its free space and from whether a write
/// has stalled.
pub(super) fn disk_health(replica: &ReplicaState) -> DiskHealth {
    match replica.disk_space() {
        DiskSpace::Unwritable => DiskHealth::Unwritable,
        DiskSpace::Exhausted => DiskHealth::Full,
        _ if replica.log.consensus.has_stalled_disk() => DiskHealth::Stalled,
        DiskSpace::Low => DiskHealth::AlmostFull,
        DiskSpace::Ample => DiskHealth::Good,
    }
}
