//! Collects the messages that a replica sends at the end of a step. Followers must not learn of a
//! commit before this server's readers can see it, so messages wait until the state is published.

use crate::effect::{Effect, Role};
use crate::message::{MessageBody, ServerMessage};

/// A placeholder for the ids of a message's sender, until `Outbox::flush` fills them in.
const UNSET: u64 = 0;

#[derive(Default)]
pub(super) struct Outbox {
    pub messages: Vec<ServerMessage>,
    /// The role that was last reported in an `Effect::Role`.
    reported_role: Role,
}

impl Outbox {
    /// Queues a message for another server. `flush` fills in the sender.
    pub fn send(&mut self, to: u64, body: MessageBody) {
        self.messages.push(ServerMessage {
            from: UNSET,
            process: UNSET,
            to,
            body,
        });
    }

    /// Emits an `Effect::Role` if this server's role has changed since the last call.
    pub fn publish_role(&mut self, role: Role, effects: &mut Vec<Effect>) {
        if self.reported_role != role {
            self.reported_role = role;
            effects.push(Effect::Role(role));
        }
    }

    /// Sends the queued messages, with this server's Raft id and process id as their sender.
    pub fn flush(&mut self, from: u64, process: u64, effects: &mut Vec<Effect>) {
        if self.messages.is_empty() {
            return;
        }
        let mut messages = std::mem::take(&mut self.messages);
        for message in &mut messages {
            message.from = from;
            message.process = process;
        }
        effects.push(Effect::Send(messages));
    }
}
