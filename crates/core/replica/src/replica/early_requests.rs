//! Requests of other servers that reach a new leader before it is ready.
//!
//! Followers can commit the leader's first entry before its own disk has it. They then take the
//! leader for ready. If it dropped their requests, those would wait until they are sent again.

use std::time::Duration;

use tribune_state::codec::encoded_bytes;

use crate::leader::proposals::PENDING_BYTES_MAX;
use crate::message::LeaderRequest;

/// The requests with their senders and their times of arrival.
#[derive(Debug, Default)]
pub(super) struct EarlyRequests {
    requests: Vec<(u64, Duration, LeaderRequest)>,
    bytes: usize,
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

    /// Removes all requests, and returns them with the time that they have left.
    pub fn take(&mut self, now: Duration) -> impl Iterator<Item = (u64, LeaderRequest)> + use<> {
        std::mem::take(self).requests.into_iter().map(move |(from, came_at, mut request)| {
            let waited_ms = u64::try_from(now.saturating_sub(came_at).as_millis());
            request.remaining_ms =
                request.remaining_ms.saturating_sub(waited_ms.unwrap_or(u64::MAX));
            (from, request)
        })
    }
}
