//! The answer of a server, which all callers of a request share.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tribune_base::task::spawn_blocking;
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{ClusterError, Contact};
use tribune_rpc::agent_message::Reply;
use tribune_state::codec::decode_answer;
use tribune_state::{Outcome, Refusal};

/// An answer above this size is decoded on a thread for blocking work.
const LONG_ANSWER_BYTES: usize = 256 << 10;

pub type ReadResult = Result<Arc<SharedAnswer>, ClusterError>;

/// A server's answer to a request. Identical blocking queries share one request, so several callers
/// may receive clones of one answer.
#[derive(Clone, Debug)]
pub enum ReceivedAnswer {
    /// The answer to a read.
    Rows(Arc<ReceivedRows>),
    /// Any other answer: either the result of a request that is not a read, or an error for a
    /// request of any kind.
    Reply(Arc<Reply>),
}

impl ReceivedAnswer {
    /// True if the server has not carried out the request.
    pub fn is_failure(&self) -> bool {
        matches!(self, ReceivedAnswer::Reply(reply) if matches!(**reply, Reply::Failed(_)))
    }

    /// True if the server refused a write because another datacenter owns the data.
    pub fn is_owned_elsewhere(&self) -> bool {
        let ReceivedAnswer::Reply(reply) = self else {
            return false;
        };
        matches!(
            **reply,
            Reply::Written(Outcome::Refused(Refusal::NotOwner(_)))
        )
    }

    /// Turns a failure reply into an `Err`.
    ///
    /// `is_uncertain` means that the request was sent to two servers, and the silent one may have
    /// applied it, or may still do so. A rejection by the other server then proves nothing. So it
    /// becomes `LeadershipLost`, the error that tells the caller that the outcome is unknown.
    pub fn into_result(self, is_uncertain: bool) -> Result<ReceivedAnswer, ClusterError> {
        // A server also rejects a write if its datacenter is not the primary, and the caller then
        // sends the write to the primary. That is unsafe if the write also went to a second server
        // that has not answered (`is_uncertain`). If the second server's datacenter became the
        // primary, the write would be applied twice.
        let is_rejected = self.is_failure() || self.is_owned_elsewhere();
        if is_uncertain && is_rejected {
            return Err(ClusterError::LeadershipLost);
        }
        if let ReceivedAnswer::Reply(reply) = &self
            && let Reply::Failed(error) = &**reply
        {
            return Err(error.clone());
        }
        Ok(self)
    }
}

/// The answer to a read. The first caller that needs it decodes it.
#[derive(Debug)]
pub struct ReceivedRows {
    pub bytes: Bytes,
    /// Whether the answering server knew a leader, and how long ago it had last heard from the
    /// leader.
    pub contact: Contact,
    /// The result of decoding `bytes`, which is `None` if they cannot be decoded.
    decoded: OnceLock<Option<Arc<SharedAnswer>>>,
}

impl ReceivedRows {
    pub fn new(bytes: Bytes, contact: Contact) -> ReceivedRows {
        ReceivedRows {
            bytes,
            contact,
            decoded: OnceLock::new(),
        }
    }

    /// Decodes the rows. Fails if the server runs a version whose answer this agent cannot read.
    pub async fn decode(self: &Arc<Self>) -> ReadResult {
        if self.bytes.len() <= LONG_ANSWER_BYTES {
            return self.decode_once();
        }
        let rows = self.clone();
        spawn_blocking(move || rows.decode_once())
            .await
            .unwrap_or(Err(ClusterError::Stopping))
    }

    /// Decodes `bytes` at the first call. Later calls return the same result.
    fn decode_once(&self) -> ReadResult {
        let decode = || {
            let answer = decode_answer(&self.bytes).ok()?;
            Some(Arc::new(SharedAnswer::of_server(answer, self.contact)))
        };
        self.decoded
            .get_or_init(decode)
            .clone()
            .ok_or(ClusterError::UnknownRequest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_was_sent_twice_is_not_sent_on_to_another_owner() {
        let result = |outcome: &Outcome, is_uncertain| {
            let answer = ReceivedAnswer::Reply(Arc::new(Reply::Written(outcome.clone())));
            answer.into_result(is_uncertain).map(drop)
        };
        let refusal = Outcome::Refused(Refusal::NotOwner("west".to_owned()));
        assert_eq!(result(&refusal, false), Ok(()));
        assert_eq!(result(&refusal, true), Err(ClusterError::LeadershipLost));
        assert_eq!(result(&Outcome::Done, true), Ok(()));
    }
}
