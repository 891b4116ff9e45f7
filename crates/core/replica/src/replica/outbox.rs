//! What leaves a replica at the end of a step. Followers must not learn of a commit before readers
//! at this server can see it, so messages wait here until the state is published.

use crate::effect::{Effect, Role};
use crate::message::{MessageBody, ServerMessage};

#[derive(Default)]
pub(super) struct Outbox {
    pub messages: Vec<ServerMessage>,
    /// The role that the driver knows.
    role: Role,
}

impl Outbox {
    pub fn send(&mut self, to: u64, body: MessageBody) {
        self.messages.push(ServerMessage {
            from: 0,
            process: 0,
            to,
            body,
        });
    }

    /// Tells the driver the role, if it has changed.
    pub fn publish_role(&mut self, role: Role, effects: &mut Vec<Effect>) {
        if self.role != role {
            self.role = role;
            effects.push(Effect::Role(role));
        }
    }

    /// Sends the messages, with the Raft id and the process of this server as their sender.
    pub fn flush(&mut self, sender: (u64, u64), effects: &mut Vec<Effect>) {
        if self.messages.is_empty() {
            return;
        }
        let mut messages = std::mem::take(&mut self.messages);
        for message in &mut messages {
            (message.from, message.process) = sender;
        }
        effects.push(Effect::Send(messages));
    }
}
