//! Decides when a server starts an election. Followers lose their leader at the same moment, and
//! would split the vote if all became candidates at once. So they take turns, in the order of
//! their ids. The timeouts of the `raft` crate are not used: they come from the system's random
//! numbers, and are the same for every role.
//!
//! Invariant: a server that follows a leader, or has just started, waits for at least
//! [`ELECTION_TICKS`]. The leader's lease relies on that.

use raft::{INVALID_ID, Raft, StateRole};
use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::RngCore;

use super::ELECTION_TICKS;
use super::tail::Tail;

/// Decides when a server starts an election, and when it retries an election that produced no
/// leader.
#[derive(Debug, Default)]
pub(super) struct ElectionTimeout {
    /// The latest term in which this server was a candidate.
    term: u64,
    /// The number of ticks that this candidate waits for missing votes.
    vote_ticks: u32,
    /// If a voter has rejected this server's request for a vote, the server waits this many ticks
    /// before it starts another election.
    refused_ticks: u32,
    /// The number of elections that this server has started since it last knew a leader.
    candidacies: u32,
}

impl ElectionTimeout {
    /// True if this server should start an election now. Call this after each tick.
    pub fn is_over(&mut self, raft: &Raft<Tail>, entropy: &mut ChaCha12Rng) -> bool {
        let knows_leader = raft.leader_id != INVALID_ID;
        if knows_leader {
            self.candidacies = 0;
        }
        let timeout_ticks = match raft.state {
            StateRole::Leader => return false,
            // Followers time out one after the other, so that they do not split the vote.
            StateRole::Follower => ELECTION_TICKS + voters_ahead(raft),
            // Repeat the pre-vote at every tick. Other servers ignore a pre-vote until the old
            // leader's lease has expired, so frequent retries let the election start as soon as
            // possible. The retries are harmless, because a pre-vote changes no state.
            StateRole::PreCandidate => 1,
            StateRole::Candidate => self.candidate_ticks(raft, entropy),
        };
        raft.promotable() && raft.election_elapsed >= timeout_ticks as usize
    }

    /// Returns how many ticks a candidate waits before it starts another election. The wait is
    /// random, so that two candidates do not keep splitting the vote. It is chosen again for each
    /// term, and is shorter once a voter has rejected this candidate.
    fn candidate_ticks(&mut self, raft: &Raft<Tail>, entropy: &mut ChaCha12Rng) -> u32 {
        if self.term != raft.term {
            self.term = raft.term;
            let doublings = self.candidacies.min(DOUBLINGS_MAX);
            let base_ticks = VOTE_TICKS + entropy.next_u32() % VOTE_TICKS;
            self.vote_ticks = base_ticks * 2_u32.pow(doublings);
            self.refused_ticks = 1 + entropy.next_u32() % REFUSED_TICKS_MAX;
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

/// When the leader is lost, the remaining voters start elections one after another, in ascending
/// order of their Raft ids. This returns the number of voters whose turn comes before this
/// server's.
fn voters_ahead(raft: &Raft<Tail>) -> u32 {
    let voters = raft.store().members.voters.iter();
    let earlier = voters.filter(|id| **id < raft.id && **id != raft.leader_id);
    u32::try_from(earlier.count()).unwrap_or(u32::MAX)
}

/// After a split vote, a candidate tries again within this number of ticks.
const REFUSED_TICKS_MAX: u32 = 4;
/// The minimum number of ticks (one second) that a candidate waits for votes before it tries again,
/// unless a voter rejects it. The voters have just granted their pre-votes, so they only need time
/// to write their votes to disk. After a failed election, the wait doubles (see `DOUBLINGS_MAX`).
const VOTE_TICKS: u32 = 10;
/// How many times a candidate doubles its wait for votes, once per failed election. The wait grows
/// because a voter with a slow disk may need seconds to write its vote.
const DOUBLINGS_MAX: u32 = 3;
