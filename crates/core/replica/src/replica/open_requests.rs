//! The requests of this server's clients that wait for the leader.
//!
//! A client may ask any server, and should not notice an election. So the server keeps each request
//! until it has the answer, and sends it to whichever server leads now.

use std::time::Duration;

use super::early_requests::EarlyRequests;
use super::log::ReplicatedLog;
use super::outbox::Outbox;
use crate::consensus::reads::Reads;
use crate::effect::Effect;
use crate::forwarding::{ClientAnswer, Forwarding, READY_AFTER};
use crate::message::{LeaderResponse, MessageBody};

pub(super) struct OpenRequests {
    /// The requests (writes, session renewals and the like) that wait for the leader's answer.
    pub forwarding: Forwarding,
    /// The reads that wait for a quorum to confirm the leader, or for the state to catch up.
    pub reads: Reads,
    /// Requests from other servers that arrived after this server was elected, but before it was
    /// ready to lead.
    pub early: EarlyRequests,
}

impl OpenRequests {
    /// True if another server is the leader, and this server may forward requests to it.
    ///
    /// A new leader needs a moment to get ready. This server knows that the leader is ready once it
    /// has applied an entry from the leader's term. A server that is far behind would wait too long
    /// for that entry, so it assumes that the leader is ready after `READY_AFTER`.
    pub fn can_ask_leader(&self, now: Duration, log: &ReplicatedLog) -> bool {
        if !log.follows() {
            return false;
        }
        let has_applied_leaders_term = log.applied_own_term();
        has_applied_leaders_term || self.forwarding.leader_age(now) >= READY_AFTER
    }

    /// Returns a server whose state may be newer than this server's. For a follower that is the
    /// leader. For a leader with a slow disk it is a follower, since the followers can commit
    /// entries without the leader's disk.
    fn server_ahead(&self, now: Duration, log: &ReplicatedLog) -> Option<u64> {
        let consensus = &log.consensus;
        let is_lagging_leader = consensus.is_elected() && log.apply.at() < consensus.committed();
        if is_lagging_leader {
            let any_voter = |_id: u64| true;
            return consensus.best_successor(any_voter);
        }
        if !self.can_ask_leader(now, log) {
            return None;
        }
        Some(consensus.leader())
    }

    /// Processes the leader's response to a forwarded request, and returns the reply for the
    /// client. `applied` is the index of the last log entry that this server has applied.
    ///
    /// If this server has yet to apply the client's write, the reply is held back and this returns
    /// `None`. Otherwise the client's next read might miss its own write.
    pub fn receive(
        &mut self,
        now: Duration,
        applied: u64,
        from_leader: LeaderResponse,
    ) -> Option<Effect> {
        let answer = self.forwarding.receive(now, applied, from_leader);
        answer.map(client_effect)
    }

    /// Fails the requests whose deadline has passed. Queries that have waited too long for this
    /// server to catch up with the log are sent to a server that is further ahead.
    pub fn tick(
        &mut self,
        now: Duration,
        log: &ReplicatedLog,
        outbox: &mut Outbox,
        effects: &mut Vec<Effect>,
    ) {
        if !self.reads.is_empty() {
            self.reads.tick(now, effects);
            if let Some(ahead) = self.server_ahead(now, log) {
                for request in self.reads.take_queries(now) {
                    outbox.send(ahead, MessageBody::Query(request));
                }
            }
        }
        // A server normally learns the outcome of a forwarded write by applying its log entry,
        // which a slow disk holds up. Resending the write makes the leader reply with the outcome,
        // so a server with a slow disk resends after a shorter time than usual.
        let cannot_apply_entries = log.consensus.has_slow_disk();
        let answers = self.forwarding.tick(now, cannot_apply_entries);
        answer_clients(answers, effects);
    }
}

/// Appends an `Effect` that delivers each answer to its client. `answers` is usually empty, and
/// testing for that is cheaper than calling `extend`.
pub(super) fn answer_clients(answers: Vec<ClientAnswer>, effects: &mut Vec<Effect>) {
    if !answers.is_empty() {
        effects.extend(answers.into_iter().map(client_effect));
    }
}

pub(super) fn client_effect(answer: ClientAnswer) -> Effect {
    match answer {
        ClientAnswer::Write(request, result) => Effect::Reply { request, result },
        ClientAnswer::Signal(request, result) => Effect::Signalled { request, result },
    }
}
