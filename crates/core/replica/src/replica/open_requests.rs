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
    /// Writes and signals.
    pub forwarding: Forwarding,
    pub reads: Reads,
    /// Requests from other servers, while this one is about to lead.
    pub early: EarlyRequests,
}

impl OpenRequests {
    /// True if another server leads and is ready: it has committed an entry of its term.
    pub fn can_ask_leader(&self, now: Duration, log: &ReplicatedLog) -> bool {
        log.follows() && (log.applied_own_term() || self.forwarding.leader_age(now) >= READY_AFTER)
    }

    /// A server whose state may be newer than this one's. That is the leader, or for a leader with
    /// a slow disk a follower, since the followers commit entries without it.
    fn server_ahead(&self, now: Duration, log: &ReplicatedLog) -> Option<u64> {
        let consensus = &log.consensus;
        if consensus.is_elected() && log.apply.at() < consensus.committed() {
            return consensus.best_successor(|_| true);
        }
        self.can_ask_leader(now, log).then(|| consensus.leader())
    }

    /// The answer for a client, if the state has the entry that the leader's answer needs.
    pub fn receive(
        &mut self,
        now: Duration,
        applied: u64,
        from_leader: LeaderResponse,
    ) -> Option<Effect> {
        let answer = self.forwarding.receive(now, applied, from_leader);
        answer.map(client_effect)
    }

    /// Ends late requests. Another server gets the queries that cannot wait for this one's state.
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
        answer_clients(
            self.forwarding.tick(now, log.consensus.has_slow_disk()),
            effects,
        );
    }
}

/// Adds an effect for each answer. Most steps have none, and the check is cheaper than `extend`.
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
