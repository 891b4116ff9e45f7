//! Decides which servers may leave the cluster. A cluster without a majority can commit nothing,
//! not even a change of its members that would repair it. So a server may leave only if a majority
//! of the other voters is running. A server that is still running is never removed by force.

use std::collections::BTreeSet;

use tribune_state::cluster_settings::LeaveReason;
use tribune_state::{Outcome, Refusal};

use crate::consensus::members::Members;

/// Checks a request to remove the server `raft_id` from the cluster. Returns `None` if the leader
/// may write the request to the log. Otherwise returns the negative reply for the client. That
/// happens if the cluster needs the server for its majority, or if the request would force out a
/// server that is still running.
///
/// `running` holds the Raft ids of the running servers. A new leader fills it at its first tick.
/// While it is empty, the request is let through unchecked.
pub(crate) fn answer(
    members: &Members,
    running: &BTreeSet<u64>,
    raft_id: u64,
    reason: LeaveReason,
) -> Option<Outcome> {
    if running.is_empty() || !members.contains(raft_id) {
        return None;
    }
    let is_forced = matches!(reason, LeaveReason::Gone | LeaveReason::Pruned);
    if is_forced && running.contains(&raft_id) {
        let has_left = false;
        return Some(Outcome::Flag(has_left));
    }
    works_without(members, running, raft_id)
        .err()
        .map(Outcome::Refused)
}

/// Checks that a majority of the voters other than `raft_id` is running.
///
/// # Errors
/// Returns `Refusal::TooFewServers` if the cluster would have no majority without that server.
pub(crate) fn works_without(
    members: &Members,
    running: &BTreeSet<u64>,
    raft_id: u64,
) -> Result<(), Refusal> {
    let others = members.voters.iter().filter(|id| **id != raft_id);
    let other_voters = others.clone().count();
    let running_voters = others.filter(|id| running.contains(id)).count();
    if running_voters > other_voters / 2 {
        return Ok(());
    }
    let to_u32 = |count| u32::try_from(count).unwrap_or(u32::MAX);
    Err(Refusal::TooFewServers {
        running: to_u32(running_voters),
        voters: to_u32(other_voters),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_the_others_need_may_not_leave() {
        let removed = LeaveReason::Removed;
        let refused =
            |running, voters| Some(Outcome::Refused(Refusal::TooFewServers { running, voters }));
        for (voters, running, reason, expected) in [
            (&[2][..], &[2][..], removed, refused(0, 0)),
            (&[1, 2], &[1, 2], removed, None),
            (&[1, 2, 3], &[1, 2], removed, refused(1, 2)),
            (&[1, 2, 3], &[1, 3], removed, None),
            (&[1, 2, 3], &[1, 3], LeaveReason::Gone, None),
            (
                &[1, 2, 3],
                &[1, 2, 3],
                LeaveReason::Gone,
                Some(Outcome::Flag(false)),
            ),
            (&[1, 2, 3, 4, 5], &[1, 2, 3, 4], removed, None),
            (&[1, 2, 3, 4, 5], &[1, 2, 3], removed, refused(2, 4)),
            // The leader does not know yet which ones run.
            (&[1, 2, 3], &[], removed, None),
            // It is not a member any more.
            (&[1, 3], &[1], removed, None),
        ] {
            let running = running.iter().copied().collect();
            let answer = answer(&Members::of_voters(voters), &running, 2, reason);
            assert_eq!(answer, expected, "{voters:?} {running:?}");
        }
    }
}
