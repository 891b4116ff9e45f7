//! The messages between client agents and servers, and their bytes.
//!
//! An agent sends a [`Greeting`] and requests; the server sends a [`Welcome`] and answers, in any
//! order. Each is a frame that begins with the version of its format. Enum variants are appended,
//! never reordered.
//!
//! That is why some requests exist twice. `SignalOf` and `ExportOf` add the caller's token, and
//! `WriteOf` adds the id of the original write.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tribune_cluster::Status;
use tribune_cluster::export::ExportHead;
use tribune_cluster::login::{Login, LoginOutcome};
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_positional::DeserializePositional;
use tribune_replica::blocking_reads::{ClusterError, Consistency, Write};
use tribune_replica::{MessageError, Signal, SignalOutcome};
use tribune_state::feed::Seal;
use tribune_state::{Caller, Command, Origin, Outcome};

/// The request number of a status message that the server sends without being asked.
pub const UNSOLICITED: u64 = 0;

/// The first message that an agent sends on a connection, to introduce itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Greeting {
    /// A random number that identifies this run of the agent's process.
    pub process: u64,
    /// The name of the agent's node.
    pub node: String,
    pub datacenter: String,
}

/// Tells a server whether to relay a connection to another datacenter, or to serve it as one that
/// comes from another datacenter. Only connections between datacenters have this message. It
/// follows the `Greeting`, whose `datacenter` then names the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Hop {
    /// A client agent asks its server to relay the connection to the server at this address.
    To(SocketAddr),
    /// Tells the receiving server that the connection comes from a server in another datacenter.
    /// That server either sends its own requests, or relays those of a client agent, which cannot
    /// reach other datacenters directly.
    FromServer,
}

/// The server's answer to a `Greeting`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Welcome {
    /// Why the server refuses the agent, or `None` if it accepts the agent.
    pub refusal: Option<String>,
}

/// A request of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AgentRequest {
    /// Identifies the request among those of this agent. A retry uses the same number.
    pub number: u64,
    /// The agent is no longer waiting for any write whose request `number` is at most this value.
    pub answered: u64,
    /// How much longer the agent will wait for the answer.
    pub remaining_ms: u64,
    /// An [`AgentWork`], encoded with [`encode`].
    pub work: Bytes,
}

/// What an agent asks a server to do in one request.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum AgentWork {
    /// Cancel the request that has the same number, because nobody waits for its answer any more.
    Cancel,
    /// Return the status of the cluster.
    Status,
    Read(AgentRead),
    /// Propose a command, with the options of the write.
    Write(Command, Write),
    /// Change or read data that the leader holds in memory outside the Raft log, for example to
    /// renew a session.
    Signal(Signal),
    /// Return why there is no leader.
    WhyNoLeader,
    /// A read that the agent makes for its own needs, and that is exempt from the configured rate
    /// limits. If the server is too old to know this variant, the agent repeats the request as a
    /// plain `Read`.
    OwnRead(AgentRead),
    /// Download a backup of the state in chunks. The number identifies the backup, and the
    /// `ExportStep` says whether to begin it or to return a chunk.
    Export(u64, ExportStep),
    /// Tells the server that this agent's version of Tribune supports ACL tokens, and so can decode
    /// "permission denied" errors. No answer is needed.
    KnowsTokens,
    /// Like `Signal` (a request to the leader, such as a session renewal), but with an ACL token.
    SignalOf(Caller, Signal),
    /// Like `Export` (a step in downloading a backup), but with an ACL token.
    ExportOf(Caller, u64, ExportStep),
    /// Verify a credential from another system, and issue a token for it.
    Login(Box<Login>),
    /// Do work that is neither a write nor a query, such as signing a certificate.
    Call(Caller, ServerCall),
    /// Subscribe to changes: answer the query, and then keep sending the rows that change.
    Follow {
        /// The query that selects the rows to watch, encoded like the query of an [`AgentRead`].
        query: Bytes,
        /// True if the server should also send a signed list of the watched service's instances. An
        /// agent needs that signature to pass the list on to other agents during an outage.
        wants_seals: bool,
    },
    /// A write that a server in a secondary datacenter forwards to the primary datacenter. The
    /// `Origin` is the write's original id, so that a retry is applied only once.
    WriteOf(Origin, Command, Write),
    /// Like `WriteOf` (a forwarded write), but a datacenter that is not the primary refuses it, and
    /// reports which one is. The `Origin` is set if the forwarding server got the write from
    /// another agent.
    WriteIfOwner(Option<Origin>, Command, Write),
}

/// A step of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ExportStep {
    Begin(Consistency),
    /// Return the chunk of the backup that starts at this offset.
    Part(u64),
}

/// A query that an agent sends to a server, with its options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AgentRead {
    /// The query, as [`tribune_state::codec::encode_query`] writes it.
    pub query: Bytes,
    pub consistency: Consistency,
    /// Wait until the index of the answer is above this one; 0 to answer at once.
    pub after: u64,
    /// The newest log position that the agent has seen. The answer must not be from an older state.
    pub seen_at: u64,
}

/// The start of an answer, or of a part of one. The content follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AnswerHead {
    /// The number of the request that is being answered.
    pub number: u64,
    /// Says how to decode the bytes that follow this header in the server's message.
    pub content: Content,
    /// The log position of the server's state after it produced the answer.
    pub at: u64,
    /// The Raft id of the leader; 0 if the server knows none.
    pub leader: u64,
    /// The time since the server last heard from the leader.
    pub last_contact_ms: u64,
}

/// The kind of content that follows an `AnswerHead`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Content {
    /// One part of a long answer. More parts follow.
    Part,
    /// The answer to a read, encoded with [`tribune_state::codec::encode_answer`]. A long answer is
    /// split into several messages. The last of them has this kind, and all earlier ones have the
    /// kind `Part`.
    Rows,
    /// A whole [`Reply`], or its last part.
    Reply,
}

/// A server's answer that is not the rows of a read.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum Reply {
    /// The request failed.
    Failed(ClusterError),
    /// A blocking query has ended without a change.
    Unchanged,
    /// The status of the cluster.
    Status(Box<Status>),
    /// The outcome of a write.
    Written(Outcome),
    /// The outcome of `AgentWork::Signal` or `AgentWork::SignalOf`.
    Signalled(SignalOutcome),
    /// Why there is no leader, or `None` if there is one.
    NoLeader(Option<String>),
    /// A backup has begun.
    ExportHead(ExportHead),
    /// The next part of a backup, or `None` if this server has no more parts.
    ExportPart(Option<Bytes>),
    Login(LoginOutcome),
    /// The outcome of `AgentWork::Call`.
    Called(CallOutcome),
    /// A list of all instances of a service, and the server's signature of it. A client agent that
    /// watches the service can ask for this list, and pass it on to other agents while no server is
    /// reachable. The signature proves to those agents that the list came from a server.
    Seal(Seal, Bytes),
}

/// The most bytes of an answer in one frame. Splitting a long answer into such parts lets other
/// answers be sent in between.
pub const PART_BYTES: usize = 64 << 10;

/// The version of the message format that this program writes.
const FORMAT: u8 = 1;

/// Encodes a message, or the head of one, preceded by the version of the format.
pub fn encode(message: &impl Serialize) -> Vec<u8> {
    // Most messages are short enough to fit without a second allocation.
    let mut bytes = Vec::with_capacity(64);
    bytes.push(FORMAT);
    tribune_state::codec::append(message, bytes)
}

/// Decodes a message that `encode` has written.
///
/// # Errors
/// If the format is unknown, or the bytes are not exactly one message.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, MessageError> {
    match decode_begin(bytes)? {
        (message, []) => Ok(message),
        _ => Err(MessageError::Invalid),
    }
}

/// Decodes the message at the start of `bytes`, and returns it with the remaining bytes.
///
/// # Errors
/// If the format is unknown, or the bytes do not begin with a message.
pub fn decode_begin<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
) -> Result<(T, &'a [u8]), MessageError> {
    match bytes.split_first() {
        Some((&FORMAT, rest)) => postcard::take_from_bytes(rest).map_err(|_| MessageError::Invalid),
        Some((&other, _)) => Err(MessageError::Format(other)),
        None => Err(MessageError::Invalid),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn request() -> AgentRequest {
        let read = AgentRead {
            query: Bytes::from_static(b"query"),
            consistency: Consistency::Stale,
            after: 300,
            seen_at: 2,
        };
        let work = encode(&AgentWork::Read(read)).into();
        AgentRequest {
            number: 5,
            answered: 4,
            remaining_ms: 1,
            work,
        }
    }

    #[test]
    fn messages_keep_their_bytes() {
        let work = [&[FORMAT, 2, 5][..], b"query", &[1, 172, 2, 2]].concat();
        let golden = [&[FORMAT, 5, 4, 1, 12][..], &work].concat();
        assert_eq!(encode(&request()), golden);
        assert_eq!(decode(&golden), Ok(request()));
        let head = AnswerHead {
            number: 5,
            content: Content::Rows,
            at: 7,
            leader: 1,
            last_contact_ms: 0,
        };
        let bytes = [encode(&head), b"rows".to_vec()].concat();
        assert_eq!(bytes, [&[FORMAT, 5, 1, 7, 1, 0][..], b"rows"].concat());
        assert_eq!(decode_begin(&bytes), Ok((head, &b"rows"[..])));
    }

    proptest! {
        #[test]
        fn damaged_bytes_are_refused_or_read_as_another_message(at: prop::sample::Index, byte: u8) {
            let mut bytes = encode(&request());
            let at = at.index(bytes.len());
            bytes[at] = byte;
            if let Ok(message) = decode::<AgentRequest>(&bytes) {
                let _ = decode::<AgentWork>(&message.work);
                prop_assert_eq!(decode(&encode(&message)), Ok(message));
            }
            prop_assert!(decode::<AgentRequest>(&bytes[..at]).is_err());
        }
    }
}
