//! Lets another server lead: before this one stops or leaves, when its disk is full or stalled, and
//! when an operator asks for it. An election begins only after a time of silence. A leader that
//! names its successor saves clients that time.
//!
//! A leader with a bad disk still answers reads and renews sessions, but an election needs the
//! disks of a majority. So it hands over only if its successor and a majority are doing better.

use std::time::Duration;

use tribune_state::Command;
use tribune_state::system::SystemCommand;

use super::autopilot::{answers, has_good_disk, has_room};
use super::state::ReplicaState;
use crate::effect::{Effect, Notice};
use crate::leader::disk_space::DiskSpace;
use crate::request_types::{HandOver, SignalOutcome};

/// A leader with a bad disk leads for at least this time.
const BAD_DISK_AFTER: Duration = Duration::from_secs(10);
/// While another server takes over from a leader with a full disk, writes wait for this time.
/// Usually it needs a few tenths of a second.
const TAKEOVER_MAX: Duration = Duration::from_secs(3);
/// The leader gives up an operator's transfer after this number of election timeouts.
const ELECTION_TIMEOUTS_MAX: u32 = 3;
/// A server is doing better than a leader with a slow disk if it stores entries more than this many
/// times as fast. Equally slow disks vary up to twofold between writes, so this leaves a margin.
const BETTER_FACTOR: u32 = 4;
/// A server keeps up if it stores an entry in fewer ticks than this, which is two seconds.
const DELAY_TICKS_MAX: u32 = 20;
/// A delay limit that accepts every server.
const ANY_DELAY: u32 = u32::MAX;
/// A leader whose disk is almost full, but still stores entries, measures the disks at most this
/// often, because each probe takes some of the remaining space.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// An operator asks for another leader than that of `term`, or for a certain one. None if the next
/// leader has the answer.
pub(super) fn request(
    replica: &mut ReplicaState,
    term: u64,
    to: Option<u64>,
) -> Option<SignalOutcome> {
    // A request comes again, also to the server that has taken over.
    if to.map_or(term < replica.role.term, |to| to == replica.config.id) {
        return Some(SignalOutcome::Done);
    }
    if successor(replica, to).is_none() {
        return Some(SignalOutcome::NotFound);
    }
    let until = replica.clock.now() + time_max(replica);
    replica
        .leadership
        .transfer
        .requested
        .get_or_insert((to, until));
    None
}

/// The time after which an operator's transfer has failed.
pub(super) fn time_max(replica: &ReplicaState) -> Duration {
    replica.clock.election_timeout() * ELECTION_TIMEOUTS_MAX
}

/// The server that can take over with the least delay.
fn successor(replica: &ReplicaState, to: Option<u64>) -> Option<u64> {
    let now = replica.clock.now();
    best_of(replica, |id| {
        to.is_none_or(|to| to == id) && answers(replica, id, now)
    })
}

/// The successor of a leader with a bad disk, if one is doing better and can be elected.
fn successor_for_bad_disk(replica: &ReplicaState, why: HandOver) -> Option<u64> {
    let delays = &replica.leadership.transfer.delays;
    let own_ticks = delays.ticks(replica.config.id);
    let better_ticks = own_ticks.div_ceil(BETTER_FACTOR);
    let with_room = |id| has_room(replica, id);
    match why {
        HandOver::StalledDisk => quick_successor(replica, better_ticks, |_| true),
        // A disk that is almost full is not slow, so the successor only has to keep up.
        HandOver::FullDisk if !replica.disk_space().is_blocked() => {
            quick_successor(replica, DELAY_TICKS_MAX, with_room)
        }
        _ => quick_successor(replica, better_ticks, with_room),
    }
}

/// The best server that `is_allowed` accepts, if it and a majority have delays below `ticks_max`.
fn quick_successor(
    replica: &ReplicaState,
    ticks_max: u32,
    is_allowed: impl Fn(u64) -> bool,
) -> Option<u64> {
    let now = replica.clock.now();
    let delays = &replica.leadership.transfer.delays;
    let is_quick = |id| answers(replica, id, now) && delays.ticks(id) < ticks_max;
    let has_majority = |voters: &[u64]| {
        voters.is_empty() || voters.iter().filter(|id| is_quick(**id)).count() > voters.len() / 2
    };
    let members = replica.log.members();
    if !has_majority(&members.voters) || !has_majority(&members.old_voters) {
        return None;
    }
    best_of(replica, |id| is_quick(id) && is_allowed(id))
}

/// Returns the voter with the most entries that `is_allowed` accepts. A good disk comes first.
fn best_of(replica: &ReplicaState, is_allowed: impl Fn(u64) -> bool) -> Option<u64> {
    let is_best = |id| is_allowed(id) && has_good_disk(replica, id);
    replica
        .log
        .consensus
        .best_successor(is_best)
        .or_else(|| replica.log.consensus.best_successor(&is_allowed))
}

/// Sets the free space on the disk. Writes for which it has none are refused, unless another server
/// is about to lead.
pub(super) fn set_disk_space(replica: &mut ReplicaState, space: DiskSpace) {
    let now = replica.clock.now();
    let is_taken_over = replica.role.is_leader
        && space != DiskSpace::Ample
        && reason(replica, now, space).is_some()
        && successor(replica, None).is_some();
    let mut until = Duration::ZERO;
    if is_taken_over {
        let term = replica.role.term;
        if replica.leadership.transfer.takeover.0 != term {
            replica.leadership.transfer.takeover = (term, now + TAKEOVER_MAX);
        }
        until = replica.leadership.transfer.takeover.1;
    }
    replica
        .leadership
        .tasks
        .writes
        .set_disk_space(space, now, until);
    // More space may come soon. Other servers would store the write without this one.
    let is_late = space == DiskSpace::Unwritable || replica.log.consensus.has_stalled_disk();
    if space.is_blocked() && is_late && !replica.log.consensus.has_peers() {
        replica.leadership.tasks.writes.release_logged();
    }
}

/// To be called at each tick of a leader.
pub(super) fn tick(replica: &mut ReplicaState, now: Duration, effects: &mut Vec<Effect>) {
    replica
        .leadership
        .transfer
        .requested
        .take_if(|(_, until)| *until <= now);
    replica
        .leadership
        .transfer
        .delays
        .tick(&replica.log.consensus);
    let space = replica.disk_space();
    if space.is_blocked() {
        probe_disks(replica);
    }
    let reason = reason(replica, now, space);
    let has_begun = replica.leadership.transfer.term == replica.role.term;
    let to = match reason {
        Some((HandOver::Requested | HandOver::Leaves, to)) => successor(replica, to),
        Some((why, _)) => successor_for_bad_disk(replica, why),
        // The reason has passed, but only another term can have a lease again.
        None if has_begun => {
            quick_successor(replica, DELAY_TICKS_MAX, |id| has_good_disk(replica, id))
        }
        None => None,
    };
    if to.is_none() && matches!(reason, Some((HandOver::FullDisk, _))) {
        refresh_delays(replica, now);
    }
    let Some(to) = to else { return };
    if let Some((why, _)) = reason.filter(|_| !has_begun) {
        replica.leadership.transfer.term = replica.role.term;
        replica.leadership.succession.own_reason = Some(why);
        effects.push(Effect::Notice(Notice::HandsOver(why)));
    }
    // The lease ends one step earlier: a successor does not wait for its end.
    if replica.leadership.lease.until() == Duration::ZERO {
        replica.log.consensus.hand_over(to);
    } else {
        replica.leadership.lease.revoke();
    }
}

/// Disks are compared by how they store an entry, but a leader with a blocked disk admits no write.
/// So it appends an entry itself, unless its disk is already stuck on one.
fn probe_disks(replica: &mut ReplicaState) {
    let consensus = &replica.log.consensus;
    let has_stored_all = consensus.last_index_of(replica.config.id) == consensus.last_index();
    if has_stored_all && consensus.has_peers() {
        let (leader, context) = replica.leader_context();
        leader.propose_own(context, vec![Command::System(SystemCommand::Barrier)]);
    }
}

/// A leader with little space admits few writes, so the delay of one slow write may count forever.
/// The leader measures again if only the delays keep a server with more room from taking over.
fn refresh_delays(replica: &mut ReplicaState, now: Duration) {
    let has_candidate = quick_successor(replica, ANY_DELAY, |id| has_room(replica, id)).is_some();
    if has_candidate && now >= replica.leadership.transfer.probe_due {
        replica.leadership.transfer.probe_due = now + REFRESH_INTERVAL;
        probe_disks(replica);
    }
}

/// Why another server is to lead, if it is, and which one an operator wants.
fn reason(
    replica: &ReplicaState,
    now: Duration,
    space: DiskSpace,
) -> Option<(HandOver, Option<u64>)> {
    if let Some((to, _)) = replica.leadership.transfer.requested {
        return Some((HandOver::Requested, to));
    }
    let has_left = replica.log.view().left_server(replica.config.id).is_some();
    if replica.membership.is_leaving || has_left {
        return Some((HandOver::Leaves, None));
    }
    // If all disks are bad, leadership must not go round in circles.
    if replica.requests.forwarding.leader_age(now) < BAD_DISK_AFTER {
        return None;
    }
    let why = match space {
        DiskSpace::Unwritable => HandOver::UnwritableDisk,
        _ if replica.log.consensus.has_stalled_disk() => HandOver::StalledDisk,
        DiskSpace::Low | DiskSpace::Exhausted => HandOver::FullDisk,
        DiskSpace::Ample => return None,
    };
    Some((why, None))
}
