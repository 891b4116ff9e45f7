//! The messages of serf's layer: who wants to join or leave, and what members tell each other when
//! they exchange their whole state.

use std::net::SocketAddr;

use super::WireError;
use super::message::optional_ip;
use super::msgpack::{Reader, Writer};
use super::query::{QueryMessage, QueryResponse};
use super::stream::NODES_MAX;

/// A time of a Lamport clock. The members, the events and the queries each have a clock.
pub type LamportTime = u64;

/// A message that members pass on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SerfMessage<'a> {
    Leave(LeaveIntent<'a>),
    Join(JoinIntent<'a>),
    Event(EventMessage<'a>),
    Query(QueryMessage<'a>),
    /// To be sent on to a member.
    Relay {
        to: SocketAddr,
        message: &'a [u8],
    },
    QueryResponse(QueryResponse<'a>),
}

/// A member leaves, or an operator removes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaveIntent<'a> {
    pub time: LamportTime,
    pub node: &'a str,
    /// Whether the member also vanishes from the list.
    pub prune: bool,
}

/// An event for programs on all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventMessage<'a> {
    pub time: LamportTime,
    pub name: &'a str,
    pub payload: &'a [u8],
}

/// A member has joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinIntent<'a> {
    pub time: LamportTime,
    pub node: &'a str,
}

/// What a member adds to a push/pull exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SerfState<'a> {
    pub time: LamportTime,
    pub event_time: LamportTime,
    pub query_time: LamportTime,
    /// The time of the last intent about each member.
    pub status_times: Vec<(&'a str, LamportTime)>,
    pub left: Vec<&'a str>,
}

impl<'a> SerfMessage<'a> {
    /// # Errors
    /// If the bytes are no message of serf.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, WireError> {
        let (&kind, rest) = bytes.split_first().ok_or(WireError::Truncated)?;
        let reader = &mut Reader::new(rest);
        match kind {
            RELAY => return relay(reader),
            QUERY => return QueryMessage::read(reader).map(SerfMessage::Query),
            QUERY_RESPONSE => return QueryResponse::read(reader).map(SerfMessage::QueryResponse),
            LEAVE | JOIN | EVENT => {}
            _ => return Err(WireError::UnknownType(kind)),
        }
        let mut time = 0;
        let mut node = "";
        let mut prune = false;
        let mut name = "";
        let mut payload = &[][..];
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
        writer
            .map(3)
            .text("LTime")
            .unsigned(self.time)
            .text("Node")
            .text(self.node);
        writer.text("Prune").boolean(self.prune);
        out
    }
}

impl EventMessage<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![EVENT];
        let writer = &mut Writer::new(&mut out);
        // Members of serf do not merge it with others of its name.
        writer
            .map(4)
            .text("CC")
            .boolean(false)
            .text("LTime")
            .unsigned(self.time);
        writer
            .text("Name")
            .text(self.name)
            .text("Payload")
            .bytes(self.payload);
        out
    }
}

impl JoinIntent<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![JOIN];
        let writer = &mut Writer::new(&mut out);
        writer
            .map(2)
            .text("LTime")
            .unsigned(self.time)
            .text("Node")
            .text(self.node);
        out
    }
}

impl<'a> SerfState<'a> {
    /// # Errors
    /// If the bytes are no state of serf.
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
                    for _ in 0..limited(value.map()?)? {
                        state.status_times.push((value.text()?, value.unsigned()?));
                    }
                }
                "LeftMembers" => {
                    refuse_repeated(&state.left)?;
                    for _ in 0..limited(value.array()?)? {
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
        writer
            .map(6)
            .text("EventLTime")
            .unsigned(self.event_time)
            .text("Events")
            .nil();
        writer
            .text("LTime")
            .unsigned(self.time)
            .text("LeftMembers")
            .array(self.left.len());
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

/// A list that comes again would add to the first one, without a limit.
fn refuse_repeated<T>(list: &[T]) -> Result<(), WireError> {
    if list.is_empty() {
        Ok(())
    } else {
        Err(WireError::Malformed("a list appears twice"))
    }
}

/// Members that have left are listed for a day, so there are more of them than nodes.
fn limited(members: usize) -> Result<usize, WireError> {
    let is_allowed = members <= 4 * NODES_MAX;
    is_allowed
        .then_some(members)
        .ok_or(WireError::Malformed("too many members"))
}

fn relay<'a>(reader: &mut Reader<'a>) -> Result<SerfMessage<'a>, WireError> {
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

const LEAVE: u8 = 0;
const JOIN: u8 = 1;
const STATE: u8 = 2;
const EVENT: u8 = 3;
pub(super) const QUERY: u8 = 4;
pub(crate) const QUERY_RESPONSE: u8 = 5;
pub(super) const RELAY: u8 = 9;
