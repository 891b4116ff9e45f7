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
        self.messages.push(ServerMessage { from: 0, process: 0, to, body });
    }

    /// The role for the driver, if it has changed.
    pub fn changed_role(&mut self, role: Role) -> Option<Effect> {
        (std::mem::replace(&mut self.role, role) != role).then_some(Effect::Role(role))
    }

    /// The messages, with the Raft id and the process of this server as their sender.
    pub fn take(&mut self, sender: (u64, u64)) -> Option<Effect> {
        let mut messages = std::mem::take(&mut self.messages);
        messages.iter_mut().for_each(|message| (message.from, message.process) = sender);
        (!messages.is_empty()).then_some(Effect::Send(messages))
    }
}
