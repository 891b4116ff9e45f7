//! Decides which servers may leave the cluster. A cluster without a majority can commit nothing,
//! not even a change of its members that would repair it. So a server may leave only if a majority
//! of the other voters runs. A server that still runs is not removed as gone.

use std::collections::BTreeSet;

use tribune_state::system::LeaveReason;
use tribune_state::{Outcome, Refusal};

use crate::consensus::members::Members;

/// The answer to a request that must not reach the log: that of a server which the others need, or
/// for a member that runs although it should be gone. `running` is empty until the leader knows it.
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
        return Some(Outcome::Flag(false));
    }
    works_without(members, running, raft_id)
        .err()
        .map(Outcome::Refused)
}

/// Checks that a majority of the other voters runs.
///
/// # Errors
/// If it does not.
pub(crate) fn works_without(
    members: &Members,
    running: &BTreeSet<u64>,
    raft_id: u64,
) -> Result<(), Refusal> {
    let others = members.voters.iter().filter(|id| **id != raft_id);
    let voters = others.clone().count();
    let running = others.filter(|id| running.contains(id)).count();
    if running > voters / 2 {
        return Ok(());
    }
    let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
    Err(Refusal::TooFewServers {
        running: count(running),
        voters: count(voters),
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
