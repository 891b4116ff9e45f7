//! What a `Pool`, this node's state machine for gossip, asks of its caller, and what it reports.
//! The pool does no I/O itself.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::member::{Member, MemberEvent, NodeName};
use crate::wire::WireError;
use crate::wire::query::{KeyAnswer, KeyRequest, QueryOrigin};

/// An action that the caller of `Pool::step` must carry out, or a fact for it to report. Effects
/// must be handled in the order in which they are returned.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect {
    SendPacket {
        to: SocketAddr,
        bytes: Vec<u8>,
    },
    /// Connects by TCP, sends the request, reads one message and returns it as `Input::Reply`,
    /// all within `time_max`.
    OpenStream {
        id: ExchangeId,
        to: SocketAddr,
        request: Vec<u8>,
        time_max: Duration,
    },
    /// Answers on the connection of the current `Input::Request`, and closes it. `None` closes the
    /// connection without an answer.
    Answer(Option<Vec<u8>>),
    /// Something has happened to a member, such as a join or a failure.
    Member(MemberEvent, Member),
    /// An attempt to join has finished, whether or not it succeeded.
    Joined(JoinId, JoinResult),
    /// This node has received the full state of another node for the first time. Until now, it knew
    /// only the members that a few packets happened to mention.
    KnowsPool,
    /// Another member has sent a user event.
    Event(UserEvent),
    /// This node has sent its user event, with the given Lamport time.
    EventSent(u64),
    /// A member, which may be this node itself, asks to list or change this node's gossip keys.
    KeyRequest(QueryOrigin, KeyRequest),
    /// A member's answer to `Input::AskKeys`. The same answer may arrive more than once.
    KeyAnswer {
        id: u32,
        from: NodeName,
        answer: KeyAnswer,
    },
    /// The address of another live node that has this node's name, which makes the pool ignore this
    /// node. `None` means that the name belongs to this node again.
    NameHolder(Option<SocketAddr>),
    /// This node has finished leaving, so the caller can drop the `Pool`.
    Left,
    Notice(Notice),
}

/// An occurrence that an operator may want to know about. The caller logs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Two nodes use the same name, which may be this node's name. The node at `other` is ignored
    /// until the node at `address` has failed or left.
    NameConflict {
        name: NodeName,
        address: SocketAddr,
        other: SocketAddr,
    },
    /// Another node suspects this node or has declared it dead, and this node has refuted that.
    Accused { by: NodeName },
    /// This process was paused for the given time, for example on an overloaded machine.
    Paused(Duration),
    /// A node is ignored because its address is outside the networks that `setting` allows.
    NotAllowed {
        address: IpAddr,
        setting: &'static str,
    },
    /// A packet or a TCP request was refused, because it belongs to another pool or is damaged.
    Refused { from: SocketAddr, error: WireError },
}

/// Identifies a TCP request that this node has sent to another node, so that the reply can be
/// matched to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExchangeId(pub(crate) u64);

/// Identifies an attempt to join. The caller selects the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JoinId(pub u64);

/// The result of an attempt to join.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinResult {
    /// The other nodes that answered. The join has succeeded if there is at least one.
    pub reached: Vec<NodeName>,
    /// The addresses that could not be joined, each with the reason. An address that leads back to
    /// this node appears neither here nor in `reached`.
    pub failures: Vec<(String, ContactError)>,
}

/// Why an exchange with another node has failed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{reason}")]
pub struct ContactError {
    pub kind: ContactErrorKind,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ContactErrorKind {
    /// Nothing listens at the address.
    Refused,
    /// The network has no route to the address.
    Unreachable,
    TimedOut,
    /// This node's own configuration forbids the address.
    NotAllowed,
    Other,
}

impl ContactError {
    pub fn new(kind: ContactErrorKind, reason: impl ToString) -> ContactError {
        ContactError {
            kind,
            reason: reason.to_string(),
        }
    }

    pub fn other(reason: impl ToString) -> ContactError {
        ContactError::new(ContactErrorKind::Other, reason)
    }
}

/// An event that a program sent to all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserEvent {
    /// The event's Lamport time. A member that has seen this event gives its own events later
    /// times.
    pub time: u64,
    pub name: String,
    pub payload: Vec<u8>,
}
