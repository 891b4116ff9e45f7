//! Decides when a server starts an election. Followers lose their leader at the same moment, and
//! would divide the votes if all became candidates at once. So they take turns, in the order of
//! their ids. The timeouts of the `raft` crate are not used: they come from the system's random
//! numbers, and are the same for every role.
//!
//! Invariant: a server that follows a leader, or has just started, waits for at least
//! [`ELECTION_TICKS`]. The leader's lease relies on that.

use raft::{Raft, StateRole};
use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::RngCore;

use super::ELECTION_TICKS;
use super::tail::Tail;

/// The time until a server starts an election, or starts it again.
#[derive(Debug, Default)]
pub(super) struct ElectionTimeout {
    /// The term in which this server is a candidate, or was one.
    term: u64,
    /// The number of ticks that it waits for missing votes, and after a refusal.
    vote_ticks: u32,
    refused_ticks: u32,
    /// The number of elections that it has started since there was a leader.
    candidacies: u32,
}

impl ElectionTimeout {
    /// True if an election is due. To be called after each tick.
    pub fn is_over(&mut self, raft: &Raft<Tail>, entropy: &mut ChaCha12Rng) -> bool {
        if raft.leader_id != 0 {
            self.candidacies = 0;
        }
        let ticks = match raft.state {
            StateRole::Leader => return false,
            // One after the other, so that they do not divide the votes.
            StateRole::Follower => ELECTION_TICKS + position(raft),
            // The others ignore this question while their leader may hold a lease. It changes
            // nothing, so it can be repeated often.
            StateRole::PreCandidate => 1,
            StateRole::Candidate => self.candidate_ticks(raft, entropy),
        };
        raft.promotable() && raft.election_elapsed >= ticks as usize
    }

    fn candidate_ticks(&mut self, raft: &Raft<Tail>, entropy: &mut ChaCha12Rng) -> u32 {
        if self.term != raft.term {
            self.term = raft.term;
            let doublings = self.candidacies.min(DOUBLINGS_MAX);
            self.vote_ticks = (VOTE_TICKS + entropy.next_u32() % VOTE_TICKS) << doublings;
            self.refused_ticks = 1 + entropy.next_u32() % REFUSED_TICKS;
            self.candidacies += 1;
        }
        let is_refused = raft.prs().votes().values().any(|is_granted| !is_granted);
        if is_refused {
            self.refused_ticks
        } else {
            self.vote_ticks
        }
    }
}

/// The number of voters that start an election before this server when the leader is lost.
fn position(raft: &Raft<Tail>) -> u32 {
    let voters = raft.store().members.voters.iter();
    let earlier = voters.filter(|id| **id < raft.id && **id != raft.leader_id);
    u32::try_from(earlier.count()).unwrap_or(u32::MAX)
}

/// If candidates have divided the votes, they try again within this number of ticks.
const REFUSED_TICKS: u32 = 4;
/// The minimum number of ticks that a candidate waits for missing votes the first time: a second.
/// The voters have just agreed to the election, so they only have to write their votes.
const VOTE_TICKS: u32 = 10;
/// A candidate waits twice as long each time, up to this often: a slow disk may need seconds.
const DOUBLINGS_MAX: u32 = 3;
