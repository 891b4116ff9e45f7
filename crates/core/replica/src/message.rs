//! The messages that servers send to each other, and their binary encoding.
//!
//! A message may be lost, delayed or repeated. Its encoding begins with the format's version.
//!
//! A server has two ids. Its Raft id is permanent, while its `process` id is chosen at random at
//! each start. The `process` id and a sequence `number` match an answer to its request or query.
//! Fields named `at` hold a log index.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::Outcome;
use tribune_state::cluster_settings::{Recovery, ServerRow};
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
    /// The random id of the sender's process, which changes at each start.
    pub process: u64,
    /// The Raft id of the receiver; 0 if the sender does not know it yet.
    pub to: u64,
    pub body: MessageBody,
}

/// The content of a message. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum MessageBody {
    /// A Raft protocol message.
    Raft(RaftMessage),
    /// A request that only the leader can carry out.
    Request(Box<LeaderRequest>),
    /// The leader's answer to a request.
    Response(Box<LeaderResponse>),
    /// A server's description of itself. The sender is usually that server, but may also be passing
    /// the message on.
    ///
    /// By convention, sending a server its own `Hello` asks it for a fresh one. Servers use that to
    /// check whether a server that seems to belong to another cluster still does.
    Hello(Box<Hello>),
    /// Tells the receiver that the sender refuses to have it in the cluster.
    Refuse {
        /// The random id that the refused server chose at startup, and sent when it asked to take
        /// part in the cluster. If that server has restarted since, it has a new id and ignores
        /// this refusal, whose reason may not apply any more.
        process: u64,
        why: Refusal,
    },
    /// The leader offers a snapshot to a server that is far behind.
    SnapshotOffer(Box<SnapshotOffer>),
    /// A query that a server forwards because its own state is far behind.
    Query(QueryRequest),
    /// The answer to a forwarded query.
    Answer(QueryResponse),
}

/// The offer of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, DeserializePositional)]
pub struct SnapshotOffer {
    /// The Raft message that offers the snapshot.
    pub raft: RaftMessage,
    /// The lock delays that are currently running on the leader. A follower normally starts a lock
    /// delay when it applies the log entry that ends a session. A follower that loads a snapshot
    /// never applies those entries, so it takes the delays from this list.
    pub lock_delays: Vec<LockDelay>,
}

/// A request to the leader. A request that is sent again keeps its number.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct LeaderRequest {
    /// The random id of the process that received the request from a client.
    pub process: u64,
    /// The sequence number of the request. Each process numbers its requests separately.
    pub number: u64,
    /// All requests of `process` with a sequence number up to this value have been answered, so
    /// `process` will not retry any of them.
    pub answered: u64,
    /// The leader's term. A leader of another term ignores the request.
    pub term: u64,
    /// How much longer the sender waits for the answer. After that, the request can be dropped.
    pub remaining_ms: u64,
    /// What the leader is to do.
    pub work: LeaderWork,
}

/// The leader's answer to a request.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct LeaderResponse {
    /// Copied from [`LeaderRequest::process`].
    pub process: u64,
    /// Copied from [`LeaderRequest::number`].
    pub number: u64,
    pub result: Result<LeaderAnswer, ClusterError>,
}

/// The outcome of a request to the leader.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum LeaderAnswer {
    /// The result of a write for which the leader needed no new log entry, for example because the
    /// write was refused or was a retry. For other writes, no result is sent: the forwarding server
    /// computes it when it applies the entry.
    Write {
        outcome: Outcome,
        /// The log index that the receiving server must have applied before its own reads reflect
        /// the result of the write.
        at: u64,
    },
    /// The outcome of a `Signal`, which is a request that the leader handles in memory, without a
    /// log entry. Renewing a session is an example.
    Signal(SignalOutcome),
}

/// A query that a server which is far behind sends to a server with a current state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct QueryRequest {
    /// The random id of the server process that received the query from a client.
    pub process: u64,
    /// The sequence number of the query. Each server process numbers its queries separately.
    pub number: u64,
    /// The query must be answered from a state that contains the entry at this index.
    pub at: u64,
    /// How much longer the sender waits for the answer. After that, the query can be dropped.
    pub remaining_ms: u64,
    /// The query, as [`tribune_state::codec::encode_query`] writes it. Only the thread that answers
    /// decodes it, because compiling a filter can take a long time.
    pub query: Bytes,
}

/// The answer to a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct QueryResponse {
    /// The random id of the server process that sent the query, copied from
    /// [`QueryRequest::process`]. It lets a server ignore the answer to a query that it sent before
    /// a restart.
    pub process: u64,
    /// Copied from [`QueryRequest::number`].
    pub number: u64,
    /// A copy of [`QueryRequest::at`]. The state from which the answer was computed includes at
    /// least the log entries up to this index.
    pub at: u64,
    /// The answer, as [`tribune_state::codec::encode_answer`] writes it; none if it is longer than
    /// [`ANSWER_BYTES_MAX`], or if this version does not know the query.
    pub answer: Option<Bytes>,
}

/// The maximum size of an answer for another server, chosen so that it fits into one RPC frame.
pub const ANSWER_BYTES_MAX: usize = 2 << 20;

/// The version of the message format, which is the first byte of every encoded message.
const FORMAT: u8 = 1;

/// Why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// A later version of Tribune wrote the message in a format that this version does not know.
    #[error("message has format {0}, this version reads only {FORMAT}")]
    Format(u8),
    /// The bytes are incomplete or invalid.
    #[error("message is invalid")]
    Invalid,
}

/// The buffer space reserved for an encoded Raft message, not counting its entries.
const HEAD_BYTES: usize = 96;
/// The buffer space reserved for an encoded entry, not counting its data.
const ENTRY_HEAD_BYTES: usize = 24;

impl ServerMessage {
    /// Subtracts the time that the message has waited since its arrival from the time that remains
    /// for its answer.
    pub fn waited(&mut self, time: Duration) {
        let waited_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let remaining_ms = match &mut self.body {
            MessageBody::Request(request) => &mut request.remaining_ms,
            MessageBody::Query(request) => &mut request.remaining_ms,
            _ => return,
        };
        *remaining_ms = remaining_ms.saturating_sub(waited_ms);
    }

    /// Encodes the message for the network.
    pub fn encode(&self) -> Vec<u8> {
        // The buffer is sized for heartbeats, appends and their responses, so most messages need
        // only one allocation.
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

    /// Decodes a message. This allocates little more than the length of `bytes`.
    ///
    /// # Errors
    /// If the format is unknown, or the bytes are not exactly one message.
    pub fn decode(bytes: &[u8]) -> Result<ServerMessage, MessageError> {
        let Some((&format, payload)) = bytes.split_first() else {
            return Err(MessageError::Invalid);
        };
        if format != FORMAT {
            return Err(MessageError::Format(format));
        }
        let (message, trailing_bytes) =
            postcard::take_from_bytes(payload).map_err(|_| MessageError::Invalid)?;
        if !trailing_bytes.is_empty() {
            return Err(MessageError::Invalid);
        }
        Ok(message)
    }
}

/// The message in which a server describes itself and its cluster to other servers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, DeserializePositional)]
pub struct Hello {
    pub server: ServerRow,
    /// A random id that the server chooses each time it starts. If two running processes have the
    /// same Raft id but differ in this id, one of them uses a copy of the other's data directory.
    pub process: u64,
    /// True if the server knows of a leader.
    pub has_leader: bool,
    pub datacenter: String,
    /// The id of the server's cluster, or nil if it has none yet.
    pub cluster_id: Uuid,
    /// The history of disaster recoveries of this cluster, oldest first. In a recovery, an operator
    /// rebuilds the cluster from the data of one surviving server.
    pub recoveries: Vec<Recovery>,
    /// True if the server is a member of a cluster, or is starting one.
    pub is_member: bool,
    /// The server's `bootstrap_expect` setting: how many servers must be present to start a
    /// cluster.
    pub bootstrap_expect: u32,
    /// The Raft ids of the servers that could start a new cluster together: this server, and each
    /// server known to it that has no cluster yet and the same `bootstrap_expect`.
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
