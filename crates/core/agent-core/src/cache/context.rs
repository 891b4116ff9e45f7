//! The circumstances that decide whether a copy may be used: the time, and contact with the
//! servers.

use std::time::Duration;

use crate::views::Confirmation;

/// How long a stale read waits for a server if the agent has an answer of its own.
pub(super) const STALE_WAIT_MAX: Duration = Duration::from_secs(1);

/// A copy that no server has confirmed for this long, although one was reachable, is not used.
const UNCONFIRMED_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The current time, and the state of the agent's contact with the servers.
#[derive(Clone, Copy, Debug)]
pub struct CacheContext {
    /// The time since the agent started.
    pub now: Duration,
    pub wall_ms: u64,
    /// When the last message from a server arrived, and how old that server's data was.
    pub heard: Confirmation,
    /// The newest log entry that a program may have seen. A view must include it to be current.
    pub shown_at: u64,
    pub is_connected: bool,
    /// True if the agent is connected, or has the address of a server.
    pub knows_server: bool,
}

impl CacheContext {
    /// True if a copy that was last current at `since` is too old to stand in for the servers.
    /// The time since they were last heard is not added, so no copy expires during an outage.
    pub(super) fn has_expired(&self, since: Duration) -> bool {
        since.saturating_add(UNCONFIRMED_TIME_MAX) < self.heard.at
    }

    /// How long a stale read waits for a server. An agent finds running servers soon after it
    /// starts, so an agent that knows none waits only during its first moments.
    pub(super) fn stale_wait(&self) -> Duration {
        if self.knows_server {
            STALE_WAIT_MAX
        } else {
            STALE_WAIT_MAX.saturating_sub(self.now)
        }
    }
}
