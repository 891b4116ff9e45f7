//! Puts requests into frames, and long answers together from their parts.

use std::time::Duration;

use bytes::Bytes;
use tribune_agent_core::client_agent::{ConnectionId, SentRequest};

use super::State;
use crate::clock::whole_ms;
use crate::rpc::agent_message::{self, AgentRequest, AgentWork};
use crate::rpc::frame;

/// The whole answer, of which these bytes are the last part.
pub(super) fn complete(state: &mut State, id: ConnectionId, number: u64, last: Bytes) -> Bytes {
    let connection = state.connections.get_mut(&id);
    match connection.and_then(|connection| connection.parts.remove(&number)) {
        Some(mut parts) => {
            parts.extend_from_slice(&last);
            parts.into()
        }
        None => last,
    }
}

pub(super) fn send(state: &State, id: ConnectionId, request: SentRequest) {
    let SentRequest { number, answered, remaining, body } = request;
    let remaining_ms = whole_ms(remaining);
    let request = AgentRequest { number, answered, remaining_ms, work: body };
    let mut framed = Vec::new();
    // Longer requests are refused before.
    frame::put_frame(&mut framed, &agent_message::encode(&request));
    if let Some(connection) = state.connections.get(&id) {
        // The task reports its end.
        let _ = connection.outgoing.send(framed);
    }
}

pub(super) fn send_work(state: &State, id: ConnectionId, number: u64, work: &AgentWork) {
    let (answered, remaining) = (0, Duration::ZERO);
    let body = agent_message::encode(work).into();
    send(state, id, SentRequest { number, answered, remaining, body });
}
