//! Passes the messages of a server to those who wait for them.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tribune_agent_core::client_agent::ConnectionId;

use super::connection::{ReceivedAnswer, ReceivedRows};
use super::frames::{complete, send_work};
use super::{Caller, KnownCluster, LastContact, Shared, State};
use crate::cluster::Contact;
use crate::rpc::agent_message::{self, ANSWER_BYTES_MAX, AgentWork, AnswerHead, Content, Reply};

/// The maximum bytes of the incomplete answers of a connection.
const PARTS_BYTES_MAX: usize = 4 * ANSWER_BYTES_MAX;

pub(super) fn receive(shared: &Arc<Shared>, id: ConnectionId, content: Vec<u8>) -> io::Result<()> {
    let (head, rest) =
        agent_message::decode_begin::<AnswerHead>(&content).map_err(io::Error::other)?;
    let rest = content.len() - rest.len();
    let mut state = shared.state();
    note_contact(shared, &mut state, id, &head);
    let bytes = Bytes::from(content).slice(rest..);
    if head.content == Content::Part {
        return add_part(shared, &mut state, id, head.number, &bytes);
    }
    let bytes = complete(&mut state, id, head.number, bytes);
    let received = if head.content == Content::Rows {
        let known_leader = head.leader != 0;
        let contact = Contact { known_leader, last_contact_ms: head.last_contact_ms };
        ReceivedAnswer::Rows(Arc::new(ReceivedRows::new(bytes, contact)))
    } else {
        match agent_message::decode(&bytes).map_err(io::Error::other)? {
            Reply::Unchanged => {
                state.requests.unchanged(shared.clock.now(), id, head.number);
                shared.carry_out(&mut state);
                return Ok(());
            }
            Reply::Status(status) => {
                let status = *status;
                *shared.known() = KnownCluster { refusal: None, leader: head.leader, status };
                let has_leader = head.leader != 0;
                state.requests.answered_status(shared.clock.now(), head.number, has_leader);
                shared.carry_out(&mut state);
                return Ok(());
            }
            reply => ReceivedAnswer::Reply(Arc::new(reply)),
        }
    };
    let is_stream = match state.requests.stream(id, head.number) {
        Some(Caller::Stream(stream)) if stream.try_send(received.clone()).is_ok() => {
            shared.carry_out(&mut state);
            return Ok(());
        }
        caller => caller.is_some(),
    };
    // A stream that is full ends, and its reader goes on from its position.
    let answered = match received.is_failure() && !is_stream {
        true => state.requests.refused(id, head.number),
        false => state.requests.answered(id, head.number),
    };
    if is_stream {
        send_work(&state, id, head.number, &AgentWork::Cancel);
    }
    shared.carry_out(&mut state);
    drop(state);
    let Some(answered) = answered else { return Ok(()) };
    let result = received.into_result(answered.is_uncertain);
    answered.callers.into_iter().for_each(|caller| caller.finish(result.clone()));
    Ok(())
}

/// Keeps a part of a long answer until the rest arrives.
fn add_part(
    shared: &Shared,
    state: &mut State,
    id: ConnectionId,
    number: u64,
    part: &[u8],
) -> io::Result<()> {
    // The caller may have gone while the server sent it.
    if state.requests.received_part(shared.clock.now(), id, number)
        && let Some(connection) = state.connections.get_mut(&id)
    {
        connection.parts.entry(number).or_default().extend_from_slice(part);
        if connection.parts.values().map(Vec::len).sum::<usize>() > PARTS_BYTES_MAX {
            return Err(io::Error::other("the server sends too many long answers at a time"));
        }
    }
    Ok(())
}

fn note_contact(shared: &Shared, state: &mut State, id: ConnectionId, head: &AnswerHead) {
    let now = shared.clock.now();
    state.requests.received(now, id);
    state.contact = LastContact {
        at: Some(now),
        leader: head.leader,
        last_contact_ms: head.last_contact_ms,
        seen_at: state.contact.seen_at.max(head.at),
        ..state.contact
    };
    if shared.known().leader != head.leader {
        state.requests.refresh_status(now);
    }
}
