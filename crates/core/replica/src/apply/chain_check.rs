//! Detects that the state of a server differs from that of the others.
//!
//! A server's *state hash* (`StateHash::chain`) is a running hash of the entries it has applied.
//! Each heartbeat of the leader carries the index of an entry and the leader's state hash after
//! that entry. A follower responds with its own hash after the same entry, and a majority decides
//! which hash is right. A server with a different state has damaged memory or has hit a bug, and
//! must stop. If no majority responds in time, the leader's state is taken as right, because two
//! different states must not stay in use.

use std::time::Duration;

use tribune_sorted::SortedMap;

use crate::consensus::members::Members;
use crate::consensus::message::{MessageKind, RaftMessage, StateHash};
use crate::fatal::Fatal;
use crate::message::{MessageBody, ServerMessage};

/// The leader detects diverging servers by comparing their state hashes at one log index. After
/// this long, it starts a new comparison at a newer index.
const ROUND: Duration = Duration::from_secs(10);
/// How long the leader waits for a majority of the voters to confirm the hash of its state. After
/// that, the leader's state is taken as the correct one, and followers with a different hash must
/// stop. That choice may be wrong, but waiting longer would let servers keep answering clients from
/// different states.
const DECIDE_AFTER: Duration = Duration::from_secs(5);

/// Detects servers whose state has diverged, by comparing their state hashes at a log index that
/// the leader picks.
///
/// Nothing is reset when the server changes its role. Each hash names its log index, and the hash
/// at a committed index is the same under every leader. So a `received_hash` that a new leader
/// still has from its time as a follower remains a valid comparison.
#[derive(Debug, Default)]
pub(crate) struct ChainCheck {
    /// On a follower, the hash of the leader's state, as sent in its latest heartbeat.
    received_hash: Option<StateHash>,
    /// On a follower, the hash of its own state, for comparison with the leader's hash in
    /// `received_hash`. Hashes are comparable only at the same log index, so this one is taken at
    /// the index that the leader's heartbeat names.
    follower_hash: Option<StateHash>,
    /// On the leader, the current round of comparing its state hash with the followers' hashes.
    round: Option<Round>,
    /// On the leader, the state hash that each follower has reported for the log index in `round`,
    /// by Raft id.
    answers: SortedMap<u64, u64>,
}

/// One round in which the leader compares its state hash with each follower's, all taken at the
/// same log index.
#[derive(Clone, Copy, Debug)]
struct Round {
    leader_hash: StateHash,
    started_at: Duration,
}

impl ChainCheck {
    /// Compares the hash of this server's state with the leader's. Call this after each applied
    /// entry.
    ///
    /// # Errors
    /// Fails if the hashes differ and the leader has announced that its hash is the one that
    /// counts. This server must then stop, so that only one version of the state stays in use.
    pub fn verify(&mut self, own_hash: StateHash) -> Result<(), Fatal> {
        let Some(leader) = self.received_hash else {
            return Ok(());
        };
        // The leader has sent the hash of its state at one log index. Record this follower's hash
        // when it reaches the same index. A follower that was already past that index cannot
        // compare, and waits for the leader's next hash.
        if own_hash.index == leader.index {
            self.follower_hash = Some(own_hash);
        }
        // Fail if this follower's state hash differs from the leader's, but only once the leader
        // has announced that its own hash is the one that counts (`is_decided`). Until then, the
        // leader may be the server whose state is wrong.
        //
        // The two hashes are always for the same log index, because `receive` clears
        // `follower_hash` when the leader moves on to another index.
        match self.follower_hash {
            Some(compared) if leader.is_decided && compared.chain != leader.chain => {
                Err(Fatal::StateDiffers {
                    index: compared.index,
                })
            }
            _ => Ok(()),
        }
    }

    /// Servers compare hashes of their applied log entries, to detect a server whose state has
    /// diverged. This records the hash in a heartbeat or a heartbeat response. A follower only
    /// stores the leader's hash here, and compares it later in `verify`.
    ///
    /// # Errors
    /// Fails if this server is the leader, and a majority of the voters agrees on a different hash.
    pub fn receive(
        &mut self,
        from: u64,
        message: &RaftMessage,
        members: &Members,
    ) -> Result<(), Fatal> {
        let Some(received) = message.state else {
            return Ok(());
        };
        if message.kind == MessageKind::Heartbeat {
            // Each heartbeat names the log index at which the servers compare their state hashes.
            // If this one names a new index, discard the hash that this follower saved for the old
            // index.
            self.follower_hash
                .take_if(|hash| hash.index != received.index);
            self.received_hash = Some(received);
        } else if let Some(Round { leader_hash, .. }) = self.round
            && leader_hash.index == received.index
        {
            self.answers.insert(from, received.chain);
            let is_outvoted = received.chain != leader_hash.chain
                && is_majority(self.followers_with(received.chain, members), members);
            if is_outvoted {
                return Err(Fatal::StateDiffers {
                    index: leader_hash.index,
                });
            }
        }
        Ok(())
    }

    /// Attaches a hash of this server's state to each outgoing heartbeat and heartbeat response, so
    /// that the servers can detect diverging states. `own_hash` is the hash after the last applied
    /// entry.
    pub fn add_state(
        &mut self,
        messages: &mut [ServerMessage],
        own_hash: StateHash,
        members: &Members,
        now: Duration,
    ) {
        for message in messages {
            let MessageBody::Raft(raft) = &mut message.body else {
                continue;
            };
            match raft.kind {
                MessageKind::Heartbeat => {
                    raft.state = Some(self.heartbeat_hash(own_hash, members, now))
                }
                MessageKind::HeartbeatResponse => raft.state = self.follower_hash,
                _ => {}
            }
        }
    }

    /// Returns the state hash that the leader sends in its next heartbeat, for followers to compare
    /// with their own.
    ///
    /// Hashes can only be compared at the same log index, and followers need time to reach that
    /// index and reply. So the leader keeps sending one hash for the duration `ROUND`, and only
    /// then switches to its newest hash, `own_hash`.
    fn heartbeat_hash(
        &mut self,
        own_hash: StateHash,
        members: &Members,
        now: Duration,
    ) -> StateHash {
        let round = match self.round {
            Some(round) if now < round.started_at + ROUND => round,
            _ => self.start_round(own_hash, now),
        };
        let leader_vote = 1;
        let votes = leader_vote + self.followers_with(round.leader_hash.chain, members);
        let is_decided = now >= round.started_at + DECIDE_AFTER || is_majority(votes, members);
        StateHash {
            is_decided,
            ..round.leader_hash
        }
    }

    fn start_round(&mut self, leader_hash: StateHash, now: Duration) -> Round {
        let round = Round {
            leader_hash,
            started_at: now,
        };
        self.answers.clear();
        self.round = Some(round);
        round
    }

    /// Counts the voting followers that have reported `chain` as the hash of their state, at the
    /// log index that the leader is currently checking.
    fn followers_with(&self, chain: u64, members: &Members) -> usize {
        members
            .voters
            .iter()
            .filter(|id| self.answers.get(id) == Some(&chain))
            .count()
    }
}

fn is_majority(votes: usize, members: &Members) -> bool {
    votes > members.voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: u64 = 1;

    fn state(chain: u64) -> StateHash {
        StateHash {
            index: 7,
            chain,
            is_decided: false,
        }
    }

    /// The servers that stop, if each has this chain hash after the same entry. A server without
    /// one does not answer.
    fn stopped(chains: &[Option<u64>]) -> Vec<u64> {
        let voters: Vec<u64> = (LEADER..).take(chains.len()).collect();
        let members = Members::of_voters(&voters);
        let mut servers: Vec<_> = chains.iter().map(|_| ChainCheck::default()).collect();
        let mut stopped = Vec::new();
        let mut now = Duration::from_secs(100);
        let end = now + ROUND;
        while now < end && !stopped.contains(&LEADER) {
            for (place, id) in voters.iter().enumerate().skip(1) {
                let Some(chain) = chains[place].filter(|_| !stopped.contains(id)) else {
                    continue;
                };
                let leader_chain = chains[0].expect("it leads");
                let mut send = |from: usize, to: usize, kind, chain| {
                    let raft = RaftMessage {
                        kind,
                        ..RaftMessage::default()
                    };
                    let body = MessageBody::Raft(raft);
                    let mut message = [ServerMessage {
                        from: 0,
                        process: 0,
                        to: 0,
                        body,
                    }];
                    servers[from].add_state(&mut message, state(chain), &members, now);
                    let [
                        ServerMessage {
                            body: MessageBody::Raft(raft),
                            ..
                        },
                    ] = message
                    else {
                        panic!("it was one")
                    };
                    servers[to].receive(voters[from], &raft, &members)?;
                    servers[to].verify(state(chains[to].expect("it runs")))
                };
                if send(0, place, MessageKind::Heartbeat, leader_chain).is_err() {
                    stopped.push(*id);
                } else if send(place, 0, MessageKind::HeartbeatResponse, chain).is_err() {
                    stopped.push(LEADER);
                }
            }
            now += Duration::from_millis(100);
        }
        stopped.sort_unstable();
        stopped
    }

    #[test]
    fn the_servers_whose_state_the_majority_does_not_have_stop() {
        assert_eq!(stopped(&[Some(1), Some(1), Some(1)]), [0_u64; 0]);
        assert_eq!(stopped(&[Some(1), Some(1), Some(2)]), [3]);
        assert_eq!(
            stopped(&[Some(2), Some(1), Some(1)]),
            [1],
            "the leader's memory is damaged"
        );
        assert_eq!(
            stopped(&[Some(1), Some(2), Some(1), Some(1), Some(3)]),
            [2, 5]
        );
        assert_eq!(stopped(&[Some(2), Some(1), Some(1), Some(2), Some(1)]), [1]);
    }

    #[test]
    fn without_a_majority_the_state_of_the_leader_counts() {
        assert_eq!(stopped(&[Some(1), Some(2), None]), [2]);
        assert_eq!(stopped(&[Some(1), Some(1), None]), [0_u64; 0]);
    }

    #[test]
    fn a_state_is_compared_only_after_the_same_entry() {
        let mut follower = ChainCheck::default();
        let decided = StateHash {
            is_decided: true,
            ..state(1)
        };
        let message = RaftMessage {
            state: Some(decided),
            ..RaftMessage::default()
        };
        follower
            .receive(LEADER, &message, &Members::default())
            .expect("it follows");
        for index in [6, 8] {
            follower
                .verify(StateHash { index, ..state(2) })
                .expect("another entry");
        }
        follower.verify(state(1)).expect("the same state");
        follower.verify(state(2)).expect_err("another state");
    }
}
