//! The answer of a server, which all callers of a request share.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tribune_base::task::spawn_blocking;
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{ClusterError, Contact};
use tribune_rpc::agent_message::Reply;
use tribune_state::codec::decode_answer;
use tribune_state::{Outcome, Refusal};

/// A longer answer is decoded on a thread for blocking work.
const LONG_ANSWER_BYTES: usize = 256 << 10;

pub type ReadResult = Result<Arc<SharedAnswer>, ClusterError>;

/// The answer to a request, for all its callers.
#[derive(Clone, Debug)]
pub enum ReceivedAnswer {
    /// The answer to a read.
    Rows(Arc<ReceivedRows>),
    /// Another answer.
    Reply(Arc<Reply>),
}

impl ReceivedAnswer {
    /// True if the server has not carried out the request.
    pub fn is_failure(&self) -> bool {
        matches!(self, ReceivedAnswer::Reply(reply) if matches!(**reply, Reply::Failed(_)))
    }

    /// True if a write belongs to another datacenter.
    pub fn names_owner(&self) -> bool {
        let ReceivedAnswer::Reply(reply) = self else {
            return false;
        };
        matches!(
            **reply,
            Reply::Written(Outcome::Refused(Refusal::NotOwner(_)))
        )
    }

    /// The same, or the error of the request. If another server may have carried out the request
    /// too, an error does not say whether it was applied. Nor may a write be sent on to the owner
    /// that a refusal names: the first datacenter can be the primary when the other copy arrives.
    pub fn into_result(self, is_uncertain: bool) -> Result<ReceivedAnswer, ClusterError> {
        match &self {
            ReceivedAnswer::Reply(reply) => match &**reply {
                _ if is_uncertain && (self.is_failure() || self.names_owner()) => {
                    Err(ClusterError::LeadershipLost)
                }
                Reply::Failed(error) => Err(error.clone()),
                _ => Ok(self),
            },
            _ => Ok(self),
        }
    }
}

/// The answer to a read. The first caller that needs it decodes it.
#[derive(Debug)]
pub struct ReceivedRows {
    pub bytes: Bytes,
    /// The contact of the server with the leader.
    pub contact: Contact,
    answer: OnceLock<Option<Arc<SharedAnswer>>>,
}

impl ReceivedRows {
    pub fn new(bytes: Bytes, contact: Contact) -> ReceivedRows {
        ReceivedRows {
            bytes,
            contact,
            answer: OnceLock::new(),
        }
    }

    /// Fails if the server runs another version.
    pub async fn decode(self: &Arc<Self>) -> ReadResult {
        if self.bytes.len() <= LONG_ANSWER_BYTES {
            return self.answer();
        }
        let rows = self.clone();
        spawn_blocking(move || rows.answer())
            .await
            .unwrap_or(Err(ClusterError::Stopping))
    }

    fn answer(&self) -> ReadResult {
        let decode = || {
            let answer = decode_answer(&self.bytes).ok()?;
            Some(Arc::new(SharedAnswer::of_server(answer, self.contact)))
        };
        self.answer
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
