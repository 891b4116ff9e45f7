//! The messages of serf's layer: join and leave intents, user events, and the state that members
//! add to a push/pull exchange.
//!
//! Each message is one byte for its type, followed by a MessagePack map of its fields. A decoder
//! skips unknown fields, and leaves missing ones at zero or empty.

use std::net::SocketAddr;

use super::WireError;
use super::message::optional_ip;
use super::msgpack::{Reader, Writer};
use super::query::{QueryMessage, QueryResponse};
use super::stream::NODES_MAX;

// The first byte of each type of message.
const LEAVE: u8 = 0;
const JOIN: u8 = 1;
const STATE: u8 = 2;
const EVENT: u8 = 3;
pub(super) const QUERY: u8 = 4;
pub(crate) const QUERY_RESPONSE: u8 = 5;
pub(super) const RELAY: u8 = 9;

/// The value of a Lamport clock. Intents, events and queries each have their own clock.
pub type LamportTime = u64;

/// A serf message, which travels inside a memberlist user message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SerfMessage<'a> {
    Leave(LeaveIntent<'a>),
    Join(JoinIntent<'a>),
    Event(EventMessage<'a>),
    Query(QueryMessage<'a>),
    /// A request to forward `message` to the member at `to`.
    Relay {
        to: SocketAddr,
        message: &'a [u8],
    },
    QueryResponse(QueryResponse<'a>),
}

/// Announces that a member is leaving, or that an operator is removing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaveIntent<'a> {
    pub time: LamportTime,
    pub node: &'a str,
    /// True if the member must also be removed from the member list, instead of being listed as
    /// left.
    pub prune: bool,
}

/// A user event, which is delivered to all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventMessage<'a> {
    pub time: LamportTime,
    pub name: &'a str,
    pub payload: &'a [u8],
}

/// Announces that a member has joined, which overrides any earlier leave intent about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinIntent<'a> {
    pub time: LamportTime,
    pub node: &'a str,
}

/// The serf state that a member adds to a push/pull exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SerfState<'a> {
    pub time: LamportTime,
    pub event_time: LamportTime,
    pub query_time: LamportTime,
    /// The Lamport time of the latest intent about each member.
    pub status_times: Vec<(&'a str, LamportTime)>,
    /// The names of the members that have left.
    pub left: Vec<&'a str>,
}

impl<'a> SerfMessage<'a> {
    /// Decodes the content of a memberlist user message.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid serf message.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, WireError> {
        let (&kind, rest) = bytes.split_first().ok_or(WireError::Truncated)?;
        let reader = &mut Reader::new(rest);
        match kind {
            LEAVE | JOIN | EVENT => Self::read_intent_or_event(kind, reader),
            RELAY => read_relay(reader),
            QUERY => QueryMessage::read(reader).map(SerfMessage::Query),
            QUERY_RESPONSE => QueryResponse::read(reader).map(SerfMessage::QueryResponse),
            _ => Err(WireError::UnknownType(kind)),
        }
    }

    /// Reads the fields of a message whose type `kind` is `LEAVE`, `JOIN` or `EVENT`.
    fn read_intent_or_event(kind: u8, reader: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut time = 0;
        let mut node = "";
        let mut prune = false;
        let mut name = "";
        let mut payload: &[u8] = &[];
        reader.record(|key, value| {
            match key {
                "LTime" => time = value.unsigned()?,
                "Node" => node = value.text()?,
                "Prune" => prune = value.boolean()?,
                "Name" if kind == EVENT => name = value.text()?,
                "Payload" if kind == EVENT => payload = value.bytes()?,
                _ => value.skip()?,
            }
            Ok(())
        })?;
        Ok(match kind {
            LEAVE => SerfMessage::Leave(LeaveIntent { time, node, prune }),
            JOIN => SerfMessage::Join(JoinIntent { time, node }),
            _ => SerfMessage::Event(EventMessage {
                time,
                name,
                payload,
            }),
        })
    }
}

impl LeaveIntent<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![LEAVE];
        let writer = &mut Writer::new(&mut out);
        writer.map(3);
        writer.text("LTime").unsigned(self.time);
        writer.text("Node").text(self.node);
        writer.text("Prune").boolean(self.prune);
        out
    }
}

impl EventMessage<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![EVENT];
        let writer = &mut Writer::new(&mut out);
        writer.map(4);
        // With `CC` set to false, serf agents do not coalesce this event with others of its name.
        writer.text("CC").boolean(false);
        writer.text("LTime").unsigned(self.time);
        writer.text("Name").text(self.name);
        writer.text("Payload").bytes(self.payload);
        out
    }
}

impl JoinIntent<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![JOIN];
        let writer = &mut Writer::new(&mut out);
        writer.map(2);
        writer.text("LTime").unsigned(self.time);
        writer.text("Node").text(self.node);
        out
    }
}

impl<'a> SerfState<'a> {
    /// Decodes the user state of a push/pull message.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid serf state.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes);
        match reader.take(1)? {
            [STATE] => {}
            other => return Err(WireError::UnknownType(other.first().copied().unwrap_or(0))),
        }
        let mut state = SerfState::default();
        reader.record(|key, value| {
            match key {
                "LTime" => state.time = value.unsigned()?,
                "EventLTime" => state.event_time = value.unsigned()?,
                "QueryLTime" => state.query_time = value.unsigned()?,
                "StatusLTimes" => {
                    refuse_repeated(&state.status_times)?;
                    let count = check_member_count(value.map()?)?;
                    for _ in 0..count {
                        state.status_times.push((value.text()?, value.unsigned()?));
                    }
                }
                "LeftMembers" => {
                    refuse_repeated(&state.left)?;
                    let count = check_member_count(value.array()?)?;
                    for _ in 0..count {
                        state.left.push(value.text()?);
                    }
                }
                _ => value.skip()?,
            }
            Ok(())
        })?;
        Ok(state)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![STATE];
        let writer = &mut Writer::new(&mut out);
        writer.map(6);
        writer.text("EventLTime").unsigned(self.event_time);
        writer.text("Events").nil();
        writer.text("LTime").unsigned(self.time);
        writer.text("LeftMembers").array(self.left.len());
        for name in &self.left {
            writer.text(name);
        }
        writer.text("QueryLTime").unsigned(self.query_time);
        writer.text("StatusLTimes").map(self.status_times.len());
        for (name, time) in &self.status_times {
            writer.text(name).unsigned(*time);
        }
        out
    }
}

/// Refuses a field whose list has already been filled. A message that repeated the field could
/// otherwise grow the list beyond its limit.
fn refuse_repeated<T>(list: &[T]) -> Result<(), WireError> {
    if list.is_empty() {
        Ok(())
    } else {
        Err(WireError::Malformed("a list appears twice"))
    }
}

/// Refuses a member list that is too long. The limit is higher than the limit for nodes, because
/// members that have left stay listed for a day.
fn check_member_count(members: usize) -> Result<usize, WireError> {
    if members > 4 * NODES_MAX {
        return Err(WireError::Malformed("too many members"));
    }
    Ok(members)
}

/// Reads the address of a relayed message. All bytes after it are the message itself.
fn read_relay<'a>(reader: &mut Reader<'a>) -> Result<SerfMessage<'a>, WireError> {
    let mut ip = None;
    let mut port = 0;
    reader.record(|key, value| match key {
        "DestAddr" => value.record(|key, value| {
            match key {
                "IP" => ip = optional_ip(value.bytes()?)?,
                "Port" => port = value.unsigned()?,
                _ => value.skip()?,
            }
            Ok(())
        }),
        _ => value.skip(),
    })?;
    let ip = ip.ok_or(WireError::Malformed("a relayed message has no address"))?;
    Ok(SerfMessage::Relay {
        to: SocketAddr::new(ip, port),
        message: reader.rest(),
    })
}
