//! Reads the messages of other servers, and passes them to the replica.
//! Invariant: a message is read only once the replica has room for it.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Instant;

use tokio::io::AsyncRead;
use tokio::sync::{Notify, Semaphore};
use tribune_replica::{MessageBody, MessageError, ServerMessage};
use tribune_rpc::frame::{read_content, read_length};

use crate::job_queue::{JobSender, ReceivedMessage, ReplicaJob};

/// The most bytes of received messages of a channel that wait for the replica. At this limit the
/// server reads no further message, and its peers have to wait.
const INBOX_BYTES_MAX: usize = 32 << 20;
/// The memory of a received message besides its bytes. It bounds the number of short ones.
pub(super) const MESSAGE_FIXED_BYTES: usize = 1 << 10;

/// The messages that a connection carries: its purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Channel {
    Consensus = 1,
    /// All other messages.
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
    delivered: Notify,
    consensus: Arc<Semaphore>,
    requests: Arc<Semaphore>,
}

impl Inbox {
    pub fn new(replica: JobSender) -> Inbox {
        let room = || Arc::new(Semaphore::new(INBOX_BYTES_MAX));
        Inbox {
            replica,
            delivered: Notify::new(),
            consensus: room(),
            requests: room(),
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

    pub async fn read(
        &self,
        channel: Channel,
        stream: &mut (impl AsyncRead + Unpin),
        length: usize,
    ) -> io::Result<Result<ReceivedMessage, MessageError>> {
        let room = if channel == Channel::Consensus {
            &self.consensus
        } else {
            &self.requests
        };
        let bytes = u32::try_from(length + MESSAGE_FIXED_BYTES).unwrap_or(u32::MAX);
        let permit = room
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

    pub fn deliver(&self, received: ReceivedMessage) {
        self.replica.push(ReplicaJob::Received(received));
        self.delivered.notify_one();
    }

    /// Runs the replica once for all messages that have arrived together.
    pub async fn process(&self) {
        loop {
            self.delivered.notified().await;
            self.replica.turns.take();
        }
    }
}
