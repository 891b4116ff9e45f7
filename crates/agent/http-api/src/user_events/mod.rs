//! The latest user events that have reached this agent.

use std::collections::VecDeque;

use tokio::sync::watch;
use tribune_api::event::UserEvent;

/// How many recent events an agent keeps.
///
/// Source: Consul 2.1 documentation, `consul event`.
pub const EVENTS_MAX: usize = 256;

/// The latest user events for this agent, oldest first. `EVENT_BYTES_MAX` limits each one's size.
#[derive(Debug, Default)]
pub struct EventRing(pub watch::Sender<VecDeque<UserEvent>>);

impl EventRing {
    pub fn push(&self, event: UserEvent) {
        self.0.send_modify(|events| {
            if events.len() >= EVENTS_MAX {
                events.pop_front();
            }
            events.push_back(event);
        });
    }

    /// Returns the events with this name, or all events if the name is empty.
    pub fn list(&self, name: &str) -> Vec<UserEvent> {
        let wanted = |event: &&UserEvent| name.is_empty() || event.name == name;
        self.0.borrow().iter().filter(wanted).cloned().collect()
    }
}

#[cfg(test)]
mod tests;
