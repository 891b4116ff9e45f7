//! Handles the messages of serf's layer: intents, events and queries. Gossip delivers each of them
//! many times, and passing on every copy would never end. So a node remembers recent events and
//! queries by their Lamport time and hash, and passes each on once. A very old one counts as known.

use std::net::SocketAddr;

use crate::broadcasts::Topic;
use crate::effect::{Effect, UserEvent};
use crate::state::State;
use crate::wire::WireError;
use crate::wire::message::Message;
use crate::wire::serf::{EventMessage, QUERY_RESPONSE, SerfMessage};
use crate::{dissemination, key_queries, members};

/// # Errors
/// If the bytes are no message of serf.
pub(crate) fn on_message(state: &mut State, bytes: &[u8]) -> Result<(), WireError> {
    let message = SerfMessage::decode(bytes)?;
    let (clock, time) = match &message {
        SerfMessage::Leave(intent) => (&state.members.clock, intent.time),
        SerfMessage::Join(intent) => (&state.members.clock, intent.time),
        SerfMessage::Event(event) => (&state.members.events.clock, event.time),
        SerfMessage::Query(query) => (&state.members.queries.clock, query.asker.time),
        SerfMessage::Relay { .. } | SerfMessage::QueryResponse(_) => (&state.members.clock, 0),
    };
    clock.check(time)?;
    let topic = match message {
        SerfMessage::Leave(intent) => {
            members::on_leave_intent(state, &intent).then_some(Topic::Intent)
        }
        SerfMessage::Join(intent) => {
            members::on_join_intent(state, &intent).then_some(Topic::Intent)
        }
        SerfMessage::Event(EventMessage { name, payload, .. })
            if name.len() + payload.len() > EVENT_BYTES_MAX =>
        {
            return Err(WireError::Malformed("the event is too long"));
        }
        SerfMessage::Event(EventMessage {
            time,
            name,
            payload,
        }) => {
            let is_new = state.members.events.is_new(time, bytes);
            if is_new {
                let name = name.to_owned();
                let payload = payload.to_vec();
                state.effects.push(Effect::Event(UserEvent {
                    time,
                    name,
                    payload,
                }));
            }
            is_new.then_some(Topic::PassedOn)
        }
        SerfMessage::Query(query) => {
            let is_new = state.members.queries.is_new(query.asker.time, bytes);
            (is_new && key_queries::on_query(state, &query) && query.is_passed_on)
                .then_some(Topic::PassedOn)
        }
        SerfMessage::Relay { to, message } => {
            relay(state, to, message);
            None
        }
        SerfMessage::QueryResponse(response) => {
            key_queries::on_response(state, &response);
            None
        }
    };
    if let Some(topic) = topic {
        dissemination::spread_user(state, topic, bytes);
    }
    Ok(())
}

/// Sends an event to all other members. [`Effect::EventSent`] has its time.
pub(crate) fn send_event(state: &mut State, name: &str, payload: &[u8]) {
    let time = state.members.events.clock.now();
    let bytes = EventMessage {
        time,
        name,
        payload,
    }
    .encode();
    state.members.events.is_new(time, &bytes);
    dissemination::spread_user(state, Topic::PassedOn, &bytes);
    state.effects.push(Effect::EventSent(time));
}

/// Sends a response on, but only to a member: this node must not reach others for just anybody.
fn relay(state: &mut State, to: SocketAddr, message: &[u8]) {
    if message.first() == Some(&QUERY_RESPONSE)
        && state
            .nodes
            .iter()
            .any(|(_, node)| node.description.address == to && !node.is_gone())
    {
        dissemination::send(state, to, &[Message::User(message)]);
    }
}

/// The most bytes of an event's name and payload together. It fits into one packet, also with the
/// longest label and encryption.
pub const EVENT_BYTES_MAX: usize = 1024;
