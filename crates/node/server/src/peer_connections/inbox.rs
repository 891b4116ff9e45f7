//! Reads the messages of other servers, and passes them to the replica.
//!
//! The *replica* is the core of this server: consensus and the state. A message holds one permit of
//! a semaphore for each of its bytes until it is dropped, which limits the memory of the queue.
//!
//! Invariant: a message is read only once the replica's queue has room for it.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Instant;

use tokio::io::AsyncRead;
use tokio::sync::{Notify, Semaphore};
use tribune_replica::{MessageBody, MessageError, ServerMessage};
use tribune_rpc::frame::{read_content, read_length};

use crate::job_queue::{JobSender, ReceivedMessage, ReplicaJob};

/// The maximum total size of the messages from other servers that wait to be processed. Raft
/// messages and other requests each have a limit of this size. At the limit the server stops
/// reading, so its peers have to wait.
const INBOX_BYTES_MAX: usize = 32 << 20;
/// The bytes that each received message counts towards `INBOX_BYTES_MAX`, on top of its encoded
/// size. This limits the number of small messages.
pub(super) const MESSAGE_FIXED_BYTES: usize = 1 << 10;

/// The kind of messages that a connection between two servers carries. The dialling server sends
/// the variant's numeric value in the handshake, to say what the connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Channel {
    Consensus = 1,
    /// A connection for requests that one server forwards to another, and for any other message
    /// that is neither a Raft message nor an offer of a snapshot.
    Requests = 2,
}

impl Channel {
    pub fn of(body: &MessageBody) -> Channel {
        match body {
            MessageBody::Raft(_) | MessageBody::SnapshotOffer(_) => Channel::Consensus,
            _ => Channel::Requests,
        }
    }
}

pub(super) struct Inbox {
    pub replica: JobSender,
    /// Wakes `process` when a message has been queued.
    delivered: Notify,
    /// Limits the memory of queued Raft messages, with one permit for each byte. Raft has a limit
    /// of its own so that a flood of forwarded requests cannot keep its messages out of the queue.
    consensus_budget: Arc<Semaphore>,
    /// Limits the memory of queued messages that are not part of Raft, such as forwarded requests.
    /// It has one permit for each byte.
    requests_budget: Arc<Semaphore>,
}

impl Inbox {
    pub fn new(replica: JobSender) -> Inbox {
        let budget = || Arc::new(Semaphore::new(INBOX_BYTES_MAX));
        Inbox {
            replica,
            delivered: Notify::new(),
            consensus_budget: budget(),
            requests_budget: budget(),
        }
    }

    /// Reads the first message of another server.
    pub async fn read_introduction(
        &self,
        channel: Channel,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<ReceivedMessage> {
        let length = read_length(stream).await?.ok_or(ErrorKind::UnexpectedEof)?;
        let received = self.read(channel, stream, length).await?;
        received.map_err(|error| io::Error::new(ErrorKind::InvalidData, error.to_string()))
    }

    /// Reads one message of `length` bytes, after waiting until the memory budget for messages of
    /// the kind `channel` has room for it. The inner error means that the message cannot be
    /// decoded; the connection remains usable.
    pub async fn read(
        &self,
        channel: Channel,
        stream: &mut (impl AsyncRead + Unpin),
        length: usize,
    ) -> io::Result<Result<ReceivedMessage, MessageError>> {
        let budget = match channel {
            Channel::Consensus => &self.consensus_budget,
            Channel::Requests => &self.requests_budget,
        };
        let bytes = u32::try_from(length + MESSAGE_FIXED_BYTES).unwrap_or(u32::MAX);
        let permit = budget
            .clone()
            .acquire_many_owned(bytes)
            .await
            .map_err(io::Error::other)?;
        let content = read_content(stream, length).await?;
        let received_at = Instant::now();
        let message = ServerMessage::decode(&content);
        Ok(message.map(|message| ReceivedMessage {
            message,
            received_at,
            _permit: permit,
        }))
    }

    /// Queues a message for the replica.
    pub fn deliver(&self, received: ReceivedMessage) {
        self.replica.push(ReplicaJob::Received(received));
        self.delivered.notify_one();
    }

    /// Processes the messages that `deliver` has queued, in an endless loop. Messages that arrive
    /// together are processed in one batch.
    pub async fn process(&self) {
        loop {
            self.delivered.notified().await;
            self.run_replica();
        }
    }

    /// Runs Raft and the state machine on this thread, to process the queued messages. If another
    /// thread is already running them, this does not wait. It wakes the server's main Raft thread,
    /// which processes the messages afterwards.
    fn run_replica(&self) {
        self.replica.turns.take();
    }
}
