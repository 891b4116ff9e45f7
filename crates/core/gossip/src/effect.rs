//! What a pool asks of its caller, and what it reports.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::member::{Member, MemberEvent, NodeName};
use crate::wire::WireError;
use crate::wire::query::{Asker, KeyAnswer, KeyRequest};

/// What the caller has to do, in this order.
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
    /// Answers the connection of `Input::Request` and closes it; none only closes it.
    Answer(Option<Vec<u8>>),
    Member(MemberEvent, Member),
    Joined(JoinId, JoinResult),
    /// This node has the state of another one for the first time. Before, it knew only the members
    /// that a few packets had named.
    KnowsPool,
    /// An event of another member.
    Event(UserEvent),
    /// The time of this node's own event.
    EventSent(u64),
    /// A member, perhaps this one, wants to list or change the keys of this one.
    KeyRequest(Asker, KeyRequest),
    /// The answer of a member to `Input::AskKeys`. It may come twice.
    KeyAnswer {
        id: u32,
        from: NodeName,
        answer: KeyAnswer,
    },
    /// Another living node has this node's name, so that the pool ignores this one. None: the pool
    /// knows this one.
    NameHolder(Option<SocketAddr>),
    /// The other nodes know that this one has left. The pool can be dropped.
    Left,
    Notice(Notice),
}

/// What an operator may want to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Two nodes answer to one name, which may be that of this one. Until the node at `address` has
    /// failed or left, the one at `other` is ignored.
    NameConflict {
        name: NodeName,
        address: SocketAddr,
        other: SocketAddr,
    },
    /// Another node says that this one does not answer. This one contradicts.
    Accused { by: NodeName },
    /// This process did not run for so long.
    Paused(Duration),
    /// A node's address is not in the networks of a setting, so it is ignored.
    NotAllowed {
        address: IpAddr,
        setting: &'static str,
    },
    /// A packet or a request is not of this pool, or damaged.
    Refused { from: SocketAddr, error: WireError },
}

/// Identifies an exchange that this node began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExchangeId(pub(crate) u64);

/// Identifies an attempt to join. The caller selects the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JoinId(pub u64);

/// The result of an attempt to join.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinResult {
    /// The other nodes that answered. With one, this node is in the pool.
    pub reached: Vec<NodeName>,
    /// The addresses that did not answer, each with the reason. An address of this node itself is
    /// neither reached nor here.
    pub failures: Vec<(String, String)>,
}

/// An event that a program sent to all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserEvent {
    /// A later event has a larger time on every member that knows the earlier one.
    pub time: u64,
    pub name: String,
    pub payload: Vec<u8>,
}
