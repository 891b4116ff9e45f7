//! Requests of other servers that reach a new leader before it is ready.
//!
//! Followers can commit the leader's first entry before its own disk has it. They then take the
//! leader for ready. If it dropped their requests, those would wait until they are sent again.

use std::time::Duration;

use tribune_state::codec::encoded_bytes;

use crate::consensus::message::RaftMessage;
use crate::leader::proposals::PENDING_BYTES_MAX;
use crate::message::LeaderRequest;

/// The maximum number of waiting requests to confirm reads. Any others are sent again later.
const READS_MAX: usize = 1024;

/// The requests with their senders and their times of arrival.
#[derive(Debug, Default)]
pub(super) struct EarlyRequests {
    requests: Vec<(u64, Duration, LeaderRequest)>,
    bytes: usize,
    /// The requests to confirm reads, with their senders.
    reads: Vec<(u64, RaftMessage)>,
}

impl EarlyRequests {
    /// Keeps a request, if there is room. Otherwise its server sends it again.
    pub fn keep(&mut self, now: Duration, from: u64, request: LeaderRequest) {
        let bytes = self.bytes + encoded_bytes(&request);
        if bytes <= PENDING_BYTES_MAX {
            self.bytes = bytes;
            self.requests.push((from, now, request));
        }
    }

    /// Keeps a request to confirm reads, if there is room.
    pub fn keep_read(&mut self, from: u64, message: RaftMessage) {
        if self.reads.len() < READS_MAX {
            self.reads.push((from, message));
        }
    }

    /// True if requests to confirm reads wait.
    pub fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// True if no request waits.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.reads.is_empty()
    }

    /// Removes the requests to confirm reads, and returns them.
    pub fn take_reads(&mut self) -> Vec<(u64, RaftMessage)> {
        std::mem::take(&mut self.reads)
    }

    /// Removes all other requests, and returns them with the time that they have left.
    pub fn take(&mut self, now: Duration) -> impl Iterator<Item = (u64, LeaderRequest)> + use<> {
        self.bytes = 0;
        std::mem::take(&mut self.requests)
            .into_iter()
            .map(move |(from, came_at, mut request)| {
                let waited_ms = u64::try_from(now.saturating_sub(came_at).as_millis());
                request.remaining_ms = request
                    .remaining_ms
                    .saturating_sub(waited_ms.unwrap_or(u64::MAX));
                (from, request)
            })
    }
}
