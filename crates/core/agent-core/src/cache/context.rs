//! The circumstances that decide whether an agent may answer from its cache: the time, and its
//! contact with the servers.

use std::time::Duration;

use crate::streamed_views::Confirmation;

/// How long a stale read waits for a server before the agent falls back on cached data.
pub(super) const STALE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Cached data expires if it has gone this long without a server confirming that it is up to date.
///
/// The clock for this stops at the last message that the agent has received from any server. Cached
/// data therefore does not expire while all servers are down.
const UNCONFIRMED_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The current time, and the state of the agent's contact with the servers.
#[derive(Clone, Copy, Debug)]
pub struct CacheContext {
    /// The time since the agent started.
    pub now: Duration,
    /// The wall clock, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// When the last message from a server arrived, and how old that server's data was at the time.
    pub heard: Confirmation,
    /// The highest Raft log position whose data a client of this agent may have seen. Cached data
    /// from an earlier position is not treated as current, because the client could then see time
    /// go backwards.
    pub shown_at: u64,
    pub is_connected: bool,
    /// True if the agent is connected, or has the address of a server.
    pub knows_server: bool,
}

impl CacheContext {
    /// True if cached data that was last known to be current at `since` is too old to use. Its age
    /// is measured up to the last message from a server, not up to the present, so that nothing
    /// expires during an outage.
    pub(super) fn has_expired(&self, since: Duration) -> bool {
        since.saturating_add(UNCONFIRMED_TIME_MAX) < self.heard.at
    }

    /// Returns how long a stale read waits for a server before it falls back on cached data.
    ///
    /// If the agent knows of no server, waiting is pointless. The exception is the first second
    /// after startup, in which the agent may still be discovering the servers.
    pub(super) fn stale_wait(&self) -> Duration {
        if self.knows_server {
            STALE_WAIT_MAX
        } else {
            STALE_WAIT_MAX.saturating_sub(self.now)
        }
    }
}
