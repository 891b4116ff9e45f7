//! The messages between client agents and servers, and their bytes.
//!
//! An agent sends a [`Greeting`] and requests; the server sends a [`Welcome`] and answers, in any
//! order. Each is a frame that begins with the version of its format. Enum variants are appended,
//! never reordered.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tribune_cluster::Status;
use tribune_cluster::export::ExportHead;
use tribune_cluster::login::{Login, LoginOutcome};
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_positional::DeserializePositional;
use tribune_replica::requests::{ClusterError, Consistency, Write};
use tribune_replica::{MessageError, Signal, SignalOutcome};
use tribune_state::feed::Seal;
use tribune_state::{Caller, Command, Origin, Outcome};

/// The number of a status that answers no request.
pub const UNSOLICITED: u64 = 0;

/// The introduction of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Greeting {
    /// Identifies this start of the agent.
    pub process: u64,
    /// The name of its node.
    pub node: String,
    pub datacenter: String,
}

/// Follows a greeting that concerns two datacenters. That names the one that is to answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Hop {
    /// A client agent wants its server to pass the connection on to this one.
    To(SocketAddr),
    /// A server of another datacenter has dialled, for itself or for one of its agents.
    FromServer,
}

/// The server's answer to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Welcome {
    /// Why the server does not accept the agent.
    pub refusal: Option<String>,
}

/// A request of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AgentRequest {
    /// The number of the request at this agent. A repeated one has the same.
    pub number: u64,
    /// The agent needs no answer to its writes up to this number.
    pub answered: u64,
    /// The agent waits for the answer for this time.
    pub remaining_ms: u64,
    /// The work, as [`encode`] writes an [`AgentWork`].
    pub work: Bytes,
}

/// The work of a request.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum AgentWork {
    /// Nobody waits for the answer to the request with this number any more.
    Cancel,
    /// Return the status of the cluster.
    Status,
    Read(AgentRead),
    Write(Command, Write),
    /// Change the data that only the leader holds in memory, or return it.
    Signal(Signal),
    /// Return why there is no leader.
    WhyNoLeader,
    /// Read for the agent itself: no limit of the configuration holds. A server of an earlier
    /// version does not know it.
    OwnRead(AgentRead),
    /// Go on with the backup that has this id.
    Export(u64, ExportStep),
    /// This agent can read the refusals of access control. It needs no answer.
    KnowsTokens,
    /// A signal with a token.
    SignalOf(Caller, Signal),
    /// A step of a backup with a token.
    ExportOf(Caller, u64, ExportStep),
    Login(Box<Login>),
    Call(Caller, ServerCall),
    /// Send the answer to this read of the feed, and then each batch.
    Follow {
        /// As in [`AgentRead`].
        query: Bytes,
        /// True for a keeper: sign the instances of the service too.
        wants_seals: bool,
    },
    /// The write of another agent, which a secondary datacenter passes on to the primary.
    WriteOf(Origin, Command, Write),
    /// The same, or the write of a secondary's own client. A datacenter that is not the primary
    /// names the one that is.
    WriteIfOwner(Option<Origin>, Command, Write),
}

/// A step of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ExportStep {
    Begin(Consistency),
    /// Return the part at this offset.
    Part(u64),
}

/// A read of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AgentRead {
    /// The query, as [`tribune_state::codec::encode_query`] writes it.
    pub query: Bytes,
    /// The consistency mode.
    pub consistency: Consistency,
    /// Wait until the index of the answer is above this one; 0 to answer at once.
    pub after: u64,
    /// The agent has seen the state after the entry at this index. An older one must not answer.
    pub seen_at: u64,
}

/// The start of an answer, or of a part of one. The content follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AnswerHead {
    /// As in the request.
    pub number: u64,
    /// What follows.
    pub content: Content,
    /// The last entry of the server's state after the answer.
    pub at: u64,
    /// The Raft id of the leader; 0 if the server knows none.
    pub leader: u64,
    /// The time since the server heard the leader.
    pub last_contact_ms: u64,
}

/// The content of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Content {
    /// A part of a long answer. More follows.
    Part,
    /// The last part, or all, as [`tribune_state::codec::encode_answer`] writes it.
    Rows,
    /// The last part, or all, of a [`Reply`].
    Reply,
}

/// Every other answer.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum Reply {
    /// The request failed.
    Failed(ClusterError),
    /// A waiting query has ended without a change.
    Unchanged,
    /// The status of the cluster.
    Status(Box<Status>),
    /// The outcome of a write.
    Written(Outcome),
    Signalled(SignalOutcome),
    /// Why there is no leader; none if there is one.
    NoLeader(Option<String>),
    /// A backup has begun.
    ExportHead(ExportHead),
    /// Its next part; none if this server has no more.
    ExportPart(Option<Bytes>),
    Login(LoginOutcome),
    Called(CallOutcome),
    /// A seal and its signature, in a stream.
    Seal(Seal, Bytes),
}

/// The maximum size of the content of one frame with a part of an answer. Others pass in between.
pub const PART_BYTES: usize = 64 << 10;

/// The format that this program writes.
const FORMAT: u8 = 1;

/// The bytes of a message or of its start.
pub fn encode(message: &impl Serialize) -> Vec<u8> {
    // Most are short.
    let mut bytes = Vec::with_capacity(64);
    bytes.push(FORMAT);
    tribune_state::codec::append(message, bytes)
}

/// Reads a message back.
///
/// # Errors
/// If the format is unknown, or the bytes are not exactly one message.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, MessageError> {
    match decode_begin(bytes)? {
        (message, []) => Ok(message),
        _ => Err(MessageError::Invalid),
    }
}

/// Reads the start of a message back, and returns it with the rest.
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
