//! Records how this server became the leader, so that operators can see it. A leader that hands
//! over puts its reason into the `context` of the `TimeoutNow` message, which Raft does not read.

use std::time::Duration;

use tribune_state::{NodeName, View};

use crate::consensus::NO_LEADER;
use crate::consensus::message::{MessageKind, RaftMessage};
use crate::message::{MessageBody, ServerMessage};
use crate::request_types::{Election, ElectionCause, HandOver};

/// A leader's request that this server take over from it.
#[derive(Debug)]
struct TakeoverRequest {
    /// The Raft term of the leader that asked this server to take over the leadership.
    term: u64,
    reason: Option<HandOver>,
}

/// What this server knows about its last election, and about a hand-over that is under way.
#[derive(Debug, Default)]
pub(super) struct ElectionRecord {
    /// The Raft id of the last leader that this server knew, or `NO_LEADER` if it has known none.
    last_leader: u64,
    /// The reason why this server is handing over its leadership, if it is doing so.
    pub own_reason: Option<HandOver>,
    takeover_request: Option<TakeoverRequest>,
    /// The Raft id of the previous leader, why this server was elected, and when it started to
    /// lead.
    elected: (u64, ElectionCause, Duration),
}

impl ElectionRecord {
    /// Adds this leader's reason for handing over to each outgoing `TimeoutNow` message.
    pub fn explain(&self, messages: &mut [ServerMessage]) {
        let Some(reason) = self.own_reason else {
            return;
        };
        for message in messages {
            if let MessageBody::Raft(raft) = &mut message.body
                && raft.kind == MessageKind::TimeoutNow
            {
                raft.context = tribune_state::codec::append(&reason, Vec::new()).into();
            }
        }
    }

    /// If `message` asks this server to take over, remembers the sender's term and reason.
    pub fn receive(&mut self, message: &RaftMessage) {
        if message.kind == MessageKind::TimeoutNow {
            let reason = postcard::from_bytes(&message.context).ok();
            self.takeover_request = Some(TakeoverRequest {
                term: message.term,
                reason,
            });
        }
    }

    /// Remembers the current leader, if there is one. If this server later wins an election, it can
    /// then tell operators which leader it has replaced. Call this whenever this server's `Role` is
    /// recomputed.
    pub fn follow(&mut self, leader: u64) {
        if leader != NO_LEADER {
            self.last_leader = leader;
        }
    }

    /// Records the cause of the election when this server starts to lead.
    pub fn begin(&mut self, now: Duration, term: u64) {
        let cause = match self.takeover_request.take() {
            Some(request) if request.term.saturating_add(1) == term => {
                ElectionCause::HandOver(request.reason)
            }
            _ if self.last_leader == NO_LEADER => ElectionCause::Start,
            _ => ElectionCause::Silence,
        };
        self.elected = (self.last_leader, cause, now);
        self.own_reason = None;
    }

    /// Describes the election that made this server the leader.
    pub fn election(&self, now: Duration, own_id: u64, view: &View) -> Election {
        let (previous, cause, since) = self.elected;
        let age_ms = u64::try_from(now.saturating_sub(since).as_millis()).unwrap_or(u64::MAX);
        Election {
            leader: server_name(view, own_id),
            previous: server_name(view, previous),
            age_ms,
            cause,
        }
    }
}

/// The name of a current or former server. It is empty if the state does not know the Raft id.
fn server_name(view: &View, id: u64) -> NodeName {
    view.server(id)
        .or_else(|| view.left_server(id).map(|left| &left.server))
        .map(|row| row.name.clone())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_of_a_hand_over_counts_only_for_the_next_term() {
        let raft = RaftMessage {
            kind: MessageKind::TimeoutNow,
            term: 4,
            ..Default::default()
        };
        let mut sent = [ServerMessage {
            from: 1,
            process: 0,
            to: 2,
            body: MessageBody::Raft(raft),
        }];
        let reason = Some(HandOver::FullDisk);
        ElectionRecord {
            own_reason: reason,
            ..ElectionRecord::default()
        }
        .explain(&mut sent);
        let MessageBody::Raft(raft) = &sent[0].body else {
            panic!("not of Raft")
        };
        for (last_leader, term, cause) in [
            (1, 5, ElectionCause::HandOver(reason)),
            (1, 6, ElectionCause::Silence),
            (0, 6, ElectionCause::Start),
        ] {
            let mut next = ElectionRecord::default();
            next.follow(last_leader);
            next.receive(raft);
            next.follow(0);
            next.begin(Duration::ZERO, term);
            assert_eq!(next.elected, (last_leader, cause, Duration::ZERO));
        }
    }
}
