//! Transfers the leadership to another server: before this one stops or leaves, when its disk is
//! bad, and when an operator asks for it. That saves clients the silence before an election. `tick`
//! finds a reason, picks a successor (`choose_successor`), and hands over.
//!
//! A disk is *full* (`DiskSpace::Low` or `Exhausted`), *stalled* if one write takes very long, or
//! *unwritable* if freeing space would not help. *Blocked* means `Exhausted` or unwritable. A
//! server's *delay* is the number of ticks that it takes to store a log entry.
//!
//! A leader with a bad disk still answers reads and renews sessions, but an election needs the
//! disks of a majority. So it hands over only if its successor and a majority are doing better.

use std::time::Duration;

use tribune_state::Command;
use tribune_state::cluster_settings::SystemCommand;

use super::autopilot::{has_disk_space, has_good_disk, is_responsive};
use super::state::ReplicaState;
use crate::effect::{Effect, Notice};
use crate::leader::disk_space::DiskSpace;
use crate::request_types::{HandOver, SignalOutcome};

/// A leader hands over because of a bad disk only after it has led for this long. Otherwise the
/// leadership would go round in circles when all servers have bad disks.
const BAD_DISK_AFTER: Duration = Duration::from_secs(10);
/// The longest time that writes wait, instead of failing, while another server takes over from a
/// leader with a full disk. The takeover usually needs only a few tenths of a second.
const TAKEOVER_MAX: Duration = Duration::from_secs(3);
/// When the leader's disk is full, writes may wait until a deadline for another server to become
/// the leader. This value is the deadline if no change of leader is expected. It is in the past, so
/// the writes fail at once.
const NO_TAKEOVER: Duration = Duration::ZERO;
/// The leader gives up an operator's transfer after this number of election timeouts.
const ELECTION_TIMEOUTS_MAX: u32 = 3;
/// A leader with a slow disk hands over the leadership only to a server that stores log entries
/// more than this many times as fast. The factor leaves a margin, because the write times of
/// equally slow disks can differ twofold.
const BETTER_FACTOR: u32 = 4;
/// A server's disk is fast enough for a leader if it stores a log entry in fewer ticks than this.
/// 20 ticks are two seconds.
const DELAY_TICKS_MAX: u32 = 20;
/// The end time of the read lease if the leader holds none. During a lease, the leader may answer
/// reads without asking the other servers.
const NO_LEASE: Duration = Duration::ZERO;
/// A value for `ticks_max` that accepts a successor however long it takes to store a log entry.
const ANY_DELAY: u32 = u32::MAX;
/// Lets the function `successor` choose any server as the next leader.
const ANY_SERVER: Option<u64> = None;
/// A leader whose disk is almost full looks for a successor with a fast disk, by timing how long
/// the voters take to store a no-op entry. This is the minimum time between such entries, because
/// each uses up some of the remaining space.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Handles an operator's request to transfer the leadership away from the leader of `term`. The
/// successor is the server `to`, or any server if `to` is `None`.
///
/// Returns `None` if the transfer has started. This server then sends no answer. The request is
/// retried until it reaches the new leader, which answers it.
pub(super) fn request(
    replica: &mut ReplicaState,
    term: u64,
    to: Option<u64>,
) -> Option<SignalOutcome> {
    // An operator's transfer request is resent until it is answered, so this server may already be
    // the new leader. The transfer is done if this server is the requested successor or, if none
    // was named, if a later term has begun.
    let is_done = match to {
        Some(to) => to == replica.config.id,
        None => term < replica.role.term,
    };
    if is_done {
        return Some(SignalOutcome::Done);
    }
    if successor(replica, to).is_none() {
        return Some(SignalOutcome::NotFound);
    }
    let expires_at = replica.clock.now() + time_max(replica);
    replica
        .leadership
        .transfer
        .requested
        .get_or_insert((to, expires_at));
    None
}

/// Returns the time after which a leadership transfer that an operator has requested counts as
/// failed.
pub(super) fn time_max(replica: &ReplicaState) -> Duration {
    replica.clock.election_timeout() * ELECTION_TIMEOUTS_MAX
}

/// Picks the next leader when this leader is leaving, or when an operator has requested a transfer.
/// Returns the responsive voter with the longest log, preferring voters with a healthy disk. If
/// `to` is set, only that server is considered.
fn successor(replica: &ReplicaState, to: Option<u64>) -> Option<u64> {
    let now = replica.clock.now();
    voter_with_longest_log(replica, |id| {
        to.is_none_or(|to| to == id) && is_responsive(replica, id, now)
    })
}

/// Picks a successor for a leader with a bad disk. Returns `None` unless a server with a better
/// disk exists and can be elected.
fn successor_for_bad_disk(replica: &ReplicaState, reason: HandOver) -> Option<u64> {
    let delays = &replica.leadership.transfer.delays;
    let own_ticks = delays.ticks(replica.config.id);
    let better_ticks_max = own_ticks.div_ceil(BETTER_FACTOR);
    let has_space = |id| has_disk_space(replica, id);
    match reason {
        HandOver::StalledDisk => fast_disk_successor(replica, better_ticks_max, |_any_server| true),
        // The leader's disk is almost full, but can still be written. The successor needs free
        // space, but its disk need not be faster than the leader's.
        HandOver::FullDisk if !replica.disk_space().is_blocked() => {
            fast_disk_successor(replica, DELAY_TICKS_MAX, has_space)
        }
        // The leader's disk is completely full or unwritable. The next leader needs free space, and
        // must store log entries faster than this one. The time measured for this leader keeps
        // growing while its disk is stuck on an entry, so even a slow server eventually qualifies.
        _ => fast_disk_successor(replica, better_ticks_max, has_space),
    }
}

/// Picks the next leader from the servers that pass `is_allowed` and have a fast disk. A disk is
/// fast if storing a log entry takes fewer than `ticks_max` ticks.
///
/// Returns `None` unless a majority of the voters have fast disks. Each voter must write its vote
/// to disk, so with slow disks the election would leave the cluster without a leader for a long
/// time.
fn fast_disk_successor(
    replica: &ReplicaState,
    ticks_max: u32,
    is_allowed: impl Fn(u64) -> bool,
) -> Option<u64> {
    let now = replica.clock.now();
    let delays = &replica.leadership.transfer.delays;
    let is_fast = |id| is_responsive(replica, id, now) && delays.ticks(id) < ticks_max;
    let has_majority = |voters: &[u64]| {
        voters.is_empty() || voters.iter().filter(|id| is_fast(**id)).count() > voters.len() / 2
    };
    let members = replica.log.members();
    if !has_majority(&members.voters) || !has_majority(&members.old_voters) {
        return None;
    }
    voter_with_longest_log(replica, |id| is_fast(id) && is_allowed(id))
}

/// Returns the voter with the longest log among those that `is_allowed` accepts. Voters with a
/// healthy disk are preferred.
fn voter_with_longest_log(replica: &ReplicaState, is_allowed: impl Fn(u64) -> bool) -> Option<u64> {
    let is_preferred = |id| is_allowed(id) && has_good_disk(replica, id);
    replica
        .log
        .consensus
        .best_successor(is_preferred)
        .or_else(|| replica.log.consensus.best_successor(&is_allowed))
}

/// Records the free disk space. Writes for which there is no space are normally refused. But if
/// this leader is about to hand the leadership to another server, they are queued for a short time,
/// because the next leader may have room for them.
pub(super) fn set_disk_space(replica: &mut ReplicaState, space: DiskSpace) {
    let now = replica.clock.now();
    let takeover_until = if expects_takeover(replica, now, space) {
        begin_takeover_wait(replica, now)
    } else {
        NO_TAKEOVER
    };
    let writes = &mut replica.leadership.tasks.writes;
    writes.set_disk_space(space, now, takeover_until);
    fail_writes_of_blocked_sole_server(replica, space);
}

/// Fails the writes in the log with `ClusterError::Unsaved` if the cluster's only server cannot
/// write to its disk. Nobody else can commit them, so their clients could wait for ever.
fn fail_writes_of_blocked_sole_server(replica: &mut ReplicaState, space: DiskSpace) {
    // If the disk is unwritable for a reason other than space, fail the clients' writes at once. If
    // it is merely full, space may be freed soon, so first wait until a disk write has been stuck
    // for `STALLED_TICKS`.
    let has_waited_in_vain =
        space == DiskSpace::Unwritable || replica.log.consensus.has_stalled_disk();
    if space.is_blocked() && has_waited_in_vain && !replica.log.consensus.has_peers() {
        replica.leadership.tasks.writes.release_logged();
    }
}

/// True if this leader is short of disk space, and another server is likely to take over.
///
/// This is only an estimate: `tick` also requires the other server to have a better disk. If no
/// transfer follows, the queued writes fail after `TAKEOVER_MAX`.
fn expects_takeover(replica: &ReplicaState, now: Duration, space: DiskSpace) -> bool {
    replica.role.is_leader
        && space != DiskSpace::Ample
        && hand_over_reason(replica, now, space).is_some()
        && successor(replica, ANY_SERVER).is_some()
}

/// Returns the time until which writes wait for another server to take over. The first call in a
/// term sets that time, so that writes are delayed at most once per term.
fn begin_takeover_wait(replica: &mut ReplicaState, now: Duration) -> Duration {
    let transfer = &mut replica.leadership.transfer;
    let is_first_wait_of_term = transfer.takeover_term != replica.role.term;
    if is_first_wait_of_term {
        transfer.takeover_term = replica.role.term;
        transfer.takeover_until = now + TAKEOVER_MAX;
    }
    transfer.takeover_until
}

/// Hands over the leadership if there is a reason and a suitable successor. Call this at each tick
/// of a leader.
pub(super) fn tick(replica: &mut ReplicaState, now: Duration, effects: &mut Vec<Effect>) {
    let transfer = &mut replica.leadership.transfer;
    if transfer
        .requested
        .is_some_and(|(_, expires_at)| expires_at <= now)
    {
        transfer.requested = None;
    }
    transfer.delays.tick(&replica.log.consensus);
    let space = replica.disk_space();
    // A leader that cannot write to its disk needs a successor with a fast disk. To find one, it
    // proposes a no-op entry and times how long the followers take to store it, which they can do
    // before the leader has stored it. A leader whose disk is only almost full needs a successor
    // too, but each entry uses up some of its remaining space. So for that case, `refresh_delays`
    // below measures less often.
    if space.is_blocked() {
        probe_disks(replica);
    }

    let reason = hand_over_reason(replica, now, space);
    let has_begun = has_begun_transfer(replica);
    let to = choose_successor(replica, reason);
    if to.is_none() && matches!(reason, Some(HandOver::FullDisk)) {
        refresh_delays(replica, now);
    }
    let Some(to) = to else { return };

    if !has_begun && let Some(reason) = reason {
        replica.leadership.transfer.term = replica.role.term;
        replica.leadership.succession.own_reason = Some(reason);
        effects.push(Effect::Notice(Notice::HandsOver(reason)));
    }
    // Give up the read lease first, because the next leader does not wait for it to expire, and
    // reads here could miss its writes. The lease is not renewed once a transfer has begun. Hand
    // over on the next tick, when the threads that serve reads know that the lease is gone.
    let has_lease = replica.leadership.lease.until() != NO_LEASE;
    if has_lease {
        replica.leadership.lease.revoke();
    } else {
        replica.log.consensus.hand_over(to);
    }
}

/// True if this leader has begun to transfer its leadership in the current term.
fn has_begun_transfer(replica: &ReplicaState) -> bool {
    replica.leadership.transfer.term == replica.role.term
}

/// Picks the server that should take over for this `reason`. Returns `None` if no transfer is
/// needed, or no server qualifies.
fn choose_successor(replica: &ReplicaState, reason: Option<HandOver>) -> Option<u64> {
    match reason {
        Some(HandOver::Requested) => successor(replica, requested_target(replica)),
        Some(HandOver::Leaves) => successor(replica, ANY_SERVER),
        Some(disk_problem) => successor_for_bad_disk(replica, disk_problem),
        // Finish a leadership transfer even if its cause has gone away. Once this leader has asked
        // a follower to take over, the follower may do so at any time. So this leader does not
        // renew its read lease for the rest of the term. If it stayed leader, it would have to
        // confirm every read with a majority.
        None if has_begun_transfer(replica) => {
            fast_disk_successor(replica, DELAY_TICKS_MAX, |id| has_good_disk(replica, id))
        }
        None => None,
    }
}

/// Appends a no-op entry, so that the leader can time how long each voter takes to store it. A
/// leader that is short of disk space needs these times to hand the leadership to a server with a
/// fast disk. It refuses most client writes, so it may have no other entries to time.
///
/// Does nothing while the leader's disk is still writing an earlier entry.
fn probe_disks(replica: &mut ReplicaState) {
    let consensus = &replica.log.consensus;
    let has_stored_all = consensus.last_index_of(replica.config.id) == consensus.last_index();
    if has_stored_all && consensus.has_peers() {
        let (leader, context) = replica.leader_context();
        leader.propose_own(context, vec![Command::System(SystemCommand::Barrier)]);
    }
}

/// Measures the voters' disks again, at most once per `REFRESH_INTERVAL`, for a leader whose disk
/// is almost full and who has found no successor. Does nothing if no server could take over even
/// with fast disks.
///
/// Delays are normally measured during writes, but such a leader accepts few writes. Without this
/// function, one bad measurement could block the transfer for ever.
fn refresh_delays(replica: &mut ReplicaState, now: Duration) {
    let has_candidate =
        fast_disk_successor(replica, ANY_DELAY, |id| has_disk_space(replica, id)).is_some();
    if has_candidate && now >= replica.leadership.transfer.probe_due {
        replica.leadership.transfer.probe_due = now + REFRESH_INTERVAL;
        probe_disks(replica);
    }
}

/// Returns the server to which an operator has asked to transfer the leadership, if one was named.
fn requested_target(replica: &ReplicaState) -> Option<u64> {
    let (to, _expires_at) = replica.leadership.transfer.requested?;
    to
}

/// Returns the reason, if any, why this leader should hand over.
fn hand_over_reason(replica: &ReplicaState, now: Duration, space: DiskSpace) -> Option<HandOver> {
    if replica.leadership.transfer.requested.is_some() {
        return Some(HandOver::Requested);
    }
    let has_left = replica.log.view().left_server(replica.config.id).is_some();
    if replica.membership.is_leaving || has_left {
        return Some(HandOver::Leaves);
    }
    // A server that has only just become the leader does not hand over because of a bad disk.
    // Otherwise the leadership would go round in circles when all servers have bad disks.
    if replica.requests.forwarding.leader_age(now) < BAD_DISK_AFTER {
        return None;
    }
    let reason = match space {
        DiskSpace::Unwritable => HandOver::UnwritableDisk,
        _ if replica.log.consensus.has_stalled_disk() => HandOver::StalledDisk,
        DiskSpace::Low | DiskSpace::Exhausted => HandOver::FullDisk,
        DiskSpace::Ample => return None,
    };
    Some(reason)
}
