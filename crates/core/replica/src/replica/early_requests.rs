//! Requests of other servers that reach a new leader before it is ready.
//!
//! Followers can commit the leader's first entry before the leader's own disk has stored it, and
//! then consider the leader ready. If the leader dropped their requests, the clients would have to
//! wait until the requests are sent again.

use std::time::Duration;

use tribune_state::codec::encoded_bytes;

use crate::consensus::message::RaftMessage;
use crate::leader::proposals::PENDING_BYTES_MAX;
use crate::message::LeaderRequest;

/// The maximum number of read index requests that are kept. Further ones are dropped, and their
/// senders repeat them later.
const READS_MAX: usize = 1024;

/// Holds requests from other servers until this newly elected leader is ready to serve them.
#[derive(Debug, Default)]
pub(super) struct EarlyRequests {
    requests: Vec<ForwardedRequest>,
    /// The encoded size of all `requests`.
    bytes: usize,
    /// Read index requests, each with its sender's Raft id. With these, a follower asks how much of
    /// the log it must apply before it answers a consistent read.
    reads: Vec<(u64, RaftMessage)>,
}

/// A request that another server has forwarded to the leader, such as a write or a session renewal.
#[derive(Debug)]
struct ForwardedRequest {
    /// The Raft id of the sender.
    from: u64,
    received_at: Duration,
    request: LeaderRequest,
}

impl ForwardedRequest {
    /// Returns the sender and the request, with the time that it has waited deducted from its
    /// `remaining_ms`.
    fn release(self, now: Duration) -> (u64, LeaderRequest) {
        let waited = now.saturating_sub(self.received_at);
        let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
        let mut request = self.request;
        request.remaining_ms = request.remaining_ms.saturating_sub(waited_ms);
        (self.from, request)
    }
}

impl EarlyRequests {
    /// Stores a request that another server has forwarded to this newly elected leader, until the
    /// leader is ready to carry it out. If the stored requests would exceed `PENDING_BYTES_MAX`,
    /// the request is dropped instead, and its sender repeats it later.
    pub fn keep(&mut self, now: Duration, from: u64, request: LeaderRequest) {
        let bytes = self.bytes + encoded_bytes(&request);
        if bytes <= PENDING_BYTES_MAX {
            self.bytes = bytes;
            self.requests.push(ForwardedRequest {
                from,
                received_at: now,
                request,
            });
        }
    }

    /// Keeps a follower's read index request until this newly elected leader is ready to answer it.
    /// Drops the request if `READS_MAX` of them are already waiting.
    pub fn keep_read(&mut self, from: u64, message: RaftMessage) {
        if self.reads.len() < READS_MAX {
            self.reads.push((from, message));
        }
    }

    /// True if any read index request is waiting.
    pub fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// True if no request waits.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.reads.is_empty()
    }

    /// Removes and returns the read index requests.
    pub fn take_reads(&mut self) -> Vec<(u64, RaftMessage)> {
        std::mem::take(&mut self.reads)
    }

    /// Removes and returns the forwarded requests. The time that each has waited here is deducted
    /// from its `remaining_ms`.
    pub fn take(&mut self, now: Duration) -> impl Iterator<Item = (u64, LeaderRequest)> + use<> {
        self.bytes = 0;
        let requests = std::mem::take(&mut self.requests);
        requests
            .into_iter()
            .map(move |request| request.release(now))
    }
}
