//! The messages between servers, and their bytes.
//!
//! A message may be lost, delayed or repeated. The bytes begin with the version of their format.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::Outcome;
use tribune_state::system::{Recovery, ServerRow};
use uuid::Uuid;

use crate::apply::lock_delays::LockDelay;
use crate::consensus::message::RaftMessage;
use crate::foreign_servers::Refusal;
use crate::request_types::{ClusterError, LeaderWork, SignalOutcome};

/// A message from one server to another.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct ServerMessage {
    /// The Raft id of the sender.
    pub from: u64,
    /// Identifies this start of the sender.
    pub process: u64,
    /// The Raft id of the receiver; 0 if the sender does not know it yet.
    pub to: u64,
    /// The content.
    pub body: MessageBody,
}

/// The content of a message. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum MessageBody {
    /// A message of consensus.
    Raft(RaftMessage),
    /// A request that only the leader can carry out.
    Request(Box<LeaderRequest>),
    /// The leader's answer to a request.
    Response(Box<LeaderResponse>),
    /// A server introduces itself, or another that it has met. The receiver's own introduction asks
    /// it for a new one; earlier versions ignore that.
    Hello(Box<Hello>),
    /// The receiver does not belong here, if it is this process.
    Refuse {
        /// The process that introduced itself.
        process: u64,
        why: Refusal,
    },
    /// The leader offers a snapshot to a server that is far behind.
    SnapshotOffer(Box<SnapshotOffer>),
    /// A query of a server that is far behind.
    Query(QueryRequest),
    /// The answer to it.
    Answer(QueryResponse),
}

/// The offer of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, DeserializePositional)]
pub struct SnapshotOffer {
    /// The offer for consensus.
    pub raft: RaftMessage,
    /// The lock delays, which no snapshot contains.
    pub lock_delays: Vec<LockDelay>,
}

/// A request to the leader. A repeated one has the same number.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct LeaderRequest {
    /// Identifies the start of the server that got the request from a client.
    pub process: u64,
    /// The number of the request at that server.
    pub number: u64,
    /// All its requests up to this number have their answers.
    pub answered: u64,
    /// The leader's term. A leader of another term ignores the request.
    pub term: u64,
    /// The server waits for the answer for this time, then the request is of no use.
    pub remaining_ms: u64,
    /// What the leader is to do.
    pub work: LeaderWork,
}

/// The leader's answer to a request.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct LeaderResponse {
    /// As in the request.
    pub process: u64,
    /// As in the request.
    pub number: u64,
    /// The outcome.
    pub result: Result<LeaderAnswer, ClusterError>,
}

/// The outcome of a request to the leader.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum LeaderAnswer {
    /// The outcome of a write without a new entry, and the index up to which it needs the state.
    /// Every server knows the outcome of an entry itself.
    Write {
        outcome: Outcome,
        /// The index.
        at: u64,
    },
    Signal(SignalOutcome),
}

/// A query for a server whose state has the necessary entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct QueryRequest {
    /// Identifies the start of the server that got the query from a client.
    pub process: u64,
    /// The number of the query at that server.
    pub number: u64,
    /// The state that answers must contain the entry at this index.
    pub at: u64,
    /// The server waits for the answer for this time, then the query is of no use.
    pub remaining_ms: u64,
    /// The query, as [`tribune_state::codec::encode_query`] writes it. Only the thread that answers
    /// decodes it: to compile a filter may take long.
    pub query: Bytes,
}

/// The answer to a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct QueryResponse {
    /// As in the request.
    pub process: u64,
    /// As in the request.
    pub number: u64,
    /// As in the request.
    pub at: u64,
    /// The answer, as [`tribune_state::codec::encode_answer`] writes it; none if it is longer than
    /// [`ANSWER_BYTES_MAX`], or if this version does not know the query.
    pub answer: Option<Bytes>,
}

/// The maximum size of an answer for another server. It fits into a frame.
pub const ANSWER_BYTES_MAX: usize = 2 << 20;

/// The format that this program writes.
const FORMAT: u8 = 1;

/// Why bytes are not a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// A later version wrote them.
    #[error("message has format {0}, this version reads only {FORMAT}")]
    Format(u8),
    /// They are incomplete or invalid.
    #[error("message is invalid")]
    Invalid,
}

/// The room for a message of consensus without its entries, and for an entry without its data.
const HEAD_BYTES: usize = 96;
const ENTRY_HEAD_BYTES: usize = 24;

impl ServerMessage {
    /// To be called if the message has waited for this time since it arrived.
    pub fn waited(&mut self, time: Duration) {
        let waited_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let remaining_ms = match &mut self.body {
            MessageBody::Request(request) => &mut request.remaining_ms,
            MessageBody::Query(request) => &mut request.remaining_ms,
            _ => return,
        };
        *remaining_ms = remaining_ms.saturating_sub(waited_ms);
    }

    /// The bytes of this message.
    pub fn encode(&self) -> Vec<u8> {
        // Heartbeats, appends and their responses fit, so most messages need one allocation.
        let entries = match &self.body {
            MessageBody::Raft(raft) => raft.entries.as_slice(),
            _ => &[],
        };
        let entry_bytes = entries
            .iter()
            .map(|entry| ENTRY_HEAD_BYTES + entry.data.len());
        let mut bytes = Vec::with_capacity(HEAD_BYTES + entry_bytes.sum::<usize>());
        bytes.push(FORMAT);
        tribune_state::codec::append(self, bytes)
    }

    /// Reads a message back. It allocates little more than the length of `bytes`.
    ///
    /// # Errors
    /// If the format is unknown, or the bytes are not exactly one message.
    pub fn decode(bytes: &[u8]) -> Result<ServerMessage, MessageError> {
        match bytes.split_first() {
            Some((&FORMAT, rest)) => match postcard::take_from_bytes(rest) {
                Ok((message, [])) => Ok(message),
                _ => Err(MessageError::Invalid),
            },
            Some((&other, _)) => Err(MessageError::Format(other)),
            None => Err(MessageError::Invalid),
        }
    }
}

/// The introduction of a server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, DeserializePositional)]
pub struct Hello {
    pub server: ServerRow,
    /// A random id of this start of the server, which the replica sets. Two running processes with
    /// one Raft id have copies of one data directory.
    pub process: u64,
    /// True if it knows a leader.
    pub has_leader: bool,
    pub datacenter: String,
    /// The id of its cluster; nil if it has none, or not yet.
    pub cluster_id: Uuid,
    /// The recoveries of its cluster.
    pub recoveries: Vec<Recovery>,
    /// True if it is a member of a cluster, or starts one.
    pub is_member: bool,
    /// The number of servers that it expects before a cluster is started.
    pub bootstrap_expect: u32,
    /// The Raft ids of the servers without a cluster that it knows, with its own.
    pub candidates: BTreeSet<u64>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tribune_storage::LogEntry;

    use super::*;
    use crate::MessageKind;

    fn append() -> ServerMessage {
        let data = bytes::Bytes::from_static(b"data");
        let raft = RaftMessage {
            kind: MessageKind::Append,
            term: 3,
            log_term: 2,
            index: 300,
            entries: vec![LogEntry {
                index: 301,
                term: 3,
                kind: 1,
                data,
            }],
            ..RaftMessage::default()
        };
        ServerMessage {
            from: 1,
            process: 5,
            to: 2,
            body: MessageBody::Raft(raft),
        }
    }

    #[test]
    fn messages_keep_their_bytes() {
        let golden = [
            &[
                FORMAT, 1, 5, 2, 0, 0, 3, 2, 172, 2, 0, 0, 0, 0, 1, 173, 2, 3, 1, 4,
            ][..],
            b"data",
            &[0, 0],
        ];
        assert_eq!(append().encode(), golden.concat());
        assert_eq!(ServerMessage::decode(&golden.concat()), Ok(append()));
    }

    #[test]
    fn queries_and_requests_say_how_long_their_sender_waits() {
        let query = Bytes::from_static(b"query");
        let remaining_ms = 2_000;
        let request = QueryRequest {
            process: 1,
            number: 2,
            at: 3,
            remaining_ms,
            query,
        };
        let body = MessageBody::Query(request);
        let mut message = ServerMessage {
            from: 1,
            process: 5,
            to: 2,
            body,
        };
        let golden = [&[FORMAT, 1, 5, 2, 6, 1, 2, 3, 208, 15, 5][..], b"query"].concat();
        assert_eq!(message.encode(), golden);
        assert_eq!(ServerMessage::decode(&golden), Ok(message.clone()));
        let remaining_ms = |message: &ServerMessage| match &message.body {
            MessageBody::Query(request) => request.remaining_ms,
            _ => panic!("another message"),
        };
        message.waited(Duration::from_millis(1_500));
        assert_eq!(remaining_ms(&message), 500);
        message.waited(Duration::from_secs(1));
        assert_eq!(remaining_ms(&message), 0);
    }

    proptest! {
        #[test]
        fn damaged_bytes_are_refused_or_read_as_another_message(at: prop::sample::Index, byte: u8) {
            let mut bytes = append().encode();
            let at = at.index(bytes.len());
            bytes[at] = byte;
            if let Ok(message) = ServerMessage::decode(&bytes) {
                prop_assert!(ServerMessage::decode(&message.encode()).is_ok());
            }
            prop_assert!(ServerMessage::decode(&bytes[..at]).is_err());
        }
    }
}
