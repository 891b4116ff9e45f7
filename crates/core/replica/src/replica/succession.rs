//! How this server came to lead, for operators. A leader that hands over puts its reason into the
//! message that starts the election. Raft does not read that field of the message.

use std::time::Duration;

use tribune_state::View;

use crate::consensus::message::{MessageKind, RaftMessage};
use crate::message::{MessageBody, ServerMessage};
use crate::request_types::{Election, ElectionCause, HandOver};

#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The Raft id of the last leader that this server knew; 0 without one.
    last_leader: u64,
    /// Why this server hands over, if it does.
    pub own_reason: Option<HandOver>,
    /// The term whose leader asked this server to take over, and why.
    asked: Option<(u64, Option<HandOver>)>,
    /// The leader before this one, why this one leads, and since when.
    elected: (u64, ElectionCause, Duration),
}

impl Succession {
    /// Adds the reason to a message that hands over.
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

    pub fn receive(&mut self, message: &RaftMessage) {
        if message.kind == MessageKind::TimeoutNow {
            self.asked = Some((message.term, postcard::from_bytes(&message.context).ok()));
        }
    }

    /// To be called with each role.
    pub fn follow(&mut self, leader: u64) {
        if leader != 0 {
            self.last_leader = leader;
        }
    }

    /// To be called when this server begins to lead.
    pub fn begin(&mut self, now: Duration, term: u64) {
        let cause = match self.asked.take() {
            Some((before, reason)) if before.saturating_add(1) == term => {
                ElectionCause::HandOver(reason)
            }
            _ if self.last_leader == 0 => ElectionCause::Start,
            _ => ElectionCause::Silence,
        };
        self.elected = (self.last_leader, cause, now);
        self.own_reason = None;
    }

    pub fn election(&self, now: Duration, own_id: u64, view: &View) -> Election {
        let name = |id| {
            let left = || view.left_server(id).map(|left| &left.server);
            view.server(id)
                .or_else(left)
                .map(|row| row.name.clone())
                .unwrap_or_default()
        };
        let (previous, cause, since) = self.elected;
        let age_ms = u64::try_from(now.saturating_sub(since).as_millis()).unwrap_or(u64::MAX);
        Election {
            leader: name(own_id),
            previous: name(previous),
            age_ms,
            cause,
        }
    }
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
        Succession {
            own_reason: reason,
            ..Succession::default()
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
            let mut next = Succession::default();
            next.follow(last_leader);
            next.receive(raft);
            next.follow(0);
            next.begin(Duration::ZERO, term);
            assert_eq!(next.elected, (last_leader, cause, Duration::ZERO));
        }
    }
}
