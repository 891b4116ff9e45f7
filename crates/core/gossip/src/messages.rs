//! Handles the messages of serf, the layer on top of the gossip protocol: intents (announcements
//! that a node joins or leaves), user events and queries. Gossip delivers each of them many times,
//! and forwarding every copy would never end. So a node remembers recent events and queries by
//! their Lamport time and hash, and forwards each only once. A very old message is treated as one
//! that was already seen.

use std::net::SocketAddr;

use crate::broadcasts::Topic;
use crate::effect::{Effect, UserEvent};
use crate::state::State;
use crate::wire::WireError;
use crate::wire::message::Message;
use crate::wire::query::QueryMessage;
use crate::wire::serf::{EventMessage, QUERY_RESPONSE, SerfMessage};
use crate::{dissemination, key_queries, members};

/// Handles one serf message, and rebroadcasts it if it is new.
///
/// # Errors
/// Fails if the bytes are not a valid serf message.
pub(crate) fn on_message(state: &mut State, bytes: &[u8]) -> Result<(), WireError> {
    let message = SerfMessage::decode(bytes)?;
    check_time(state, &message)?;

    match message {
        SerfMessage::Leave(intent) => {
            let is_new = members::on_leave_intent(state, &intent);
            if is_new {
                dissemination::spread_user(state, Topic::Intent, bytes);
            }
        }
        SerfMessage::Join(intent) => {
            let is_new = members::on_join_intent(state, &intent);
            if is_new {
                dissemination::spread_user(state, Topic::Intent, bytes);
            }
        }
        SerfMessage::Event(event) => on_event(state, &event, bytes)?,
        SerfMessage::Query(query) => on_query(state, &query, bytes),
        SerfMessage::Relay { to, message } => relay(state, to, message),
        SerfMessage::QueryResponse(response) => key_queries::on_response(state, &response),
    }
    Ok(())
}

/// Fails if the message's Lamport time is implausibly far ahead of the clock for its kind.
fn check_time(state: &State, message: &SerfMessage<'_>) -> Result<(), WireError> {
    let members = &state.members;
    match message {
        SerfMessage::Leave(intent) => members.clock.check(intent.time),
        SerfMessage::Join(intent) => members.clock.check(intent.time),
        SerfMessage::Event(event) => members.events.clock.check(event.time),
        SerfMessage::Query(query) => members.queries.clock.check(query.asker.time),
        SerfMessage::Relay { .. } | SerfMessage::QueryResponse(_) => Ok(()),
    }
}

/// Reports and rebroadcasts a user event, unless it was seen before. `bytes` is the encoded event.
fn on_event(state: &mut State, event: &EventMessage<'_>, bytes: &[u8]) -> Result<(), WireError> {
    if event.name.len() + event.payload.len() > EVENT_BYTES_MAX {
        return Err(WireError::Malformed("the event is too long"));
    }
    let is_new = state.members.events.insert(event.time, bytes);
    if is_new {
        state.effects.push(Effect::Event(UserEvent {
            time: event.time,
            name: event.name.to_owned(),
            payload: event.payload.to_vec(),
        }));
        dissemination::spread_user(state, Topic::EventOrQuery, bytes);
    }
    Ok(())
}

/// Handles and rebroadcasts a query, unless it was seen before. `bytes` is the encoded query.
fn on_query(state: &mut State, query: &QueryMessage<'_>, bytes: &[u8]) {
    let is_new = state.members.queries.insert(query.asker.time, bytes);
    if !is_new {
        return;
    }
    let may_forward = key_queries::on_query(state, query);
    if may_forward && query.allows_rebroadcast {
        dissemination::spread_user(state, Topic::EventOrQuery, bytes);
    }
}

/// Sends a user event to all other members, and reports its Lamport time in [`Effect::EventSent`].
pub(crate) fn send_event(state: &mut State, name: &str, payload: &[u8]) {
    let time = state.members.events.clock.now();
    let bytes = EventMessage {
        time,
        name,
        payload,
    }
    .encode();
    // Record the event as seen, so that it is ignored when gossip brings it back.
    state.members.events.insert(time, &bytes);
    dissemination::spread_user(state, Topic::EventOrQuery, &bytes);
    state.effects.push(Effect::EventSent(time));
}

/// Relays a query response, but only to a member of the pool. Otherwise anybody could make this
/// node send packets to arbitrary addresses.
fn relay(state: &mut State, to: SocketAddr, message: &[u8]) {
    if message.first() != Some(&QUERY_RESPONSE) {
        return;
    }
    let is_for_member = state
        .nodes
        .iter()
        .any(|(_, node)| node.description.address == to && !node.is_gone());
    if is_for_member {
        dissemination::send(state, to, &[Message::User(message)]);
    }
}

/// The maximum size of an event's name and payload together. An event of this size fits into one
/// packet, even with the longest label and with encryption.
pub const EVENT_BYTES_MAX: usize = 1024;
