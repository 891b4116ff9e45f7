//! Notices that an agent is cut off from the leader, so that its clients can be sent away.
//!
//! A client stays with an agent for as long as that agent answers. Its instances would then expire,
//! and its lists go stale, although other agents may be fine.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_http_api::ApiHandle;
use tribune_registry::reads;

/// Far longer than an election, and short enough for the clients to register elsewhere before their
/// leases end.
const LEADERLESS_TIME_MAX: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Isolation {
    is_cut_off: AtomicBool,
}

impl Isolation {
    /// True if the agent has been without a leader for too long.
    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
    }

    /// Calls `send_clients_away` each time that the agent has been without a leader for another
    /// `LEADERLESS_TIME_MAX`. Never returns.
    pub async fn watch(&self, handle: &ApiHandle, send_clients_away: impl Fn()) {
        let mut deadline = Instant::now() + LEADERLESS_TIME_MAX;
        loop {
            sleep(CHECK_INTERVAL).await;
            let has_leader = reads::has_leader(&handle.api());
            if !has_leader && Instant::now() < deadline {
                continue;
            }
            deadline = Instant::now() + LEADERLESS_TIME_MAX;
            self.is_cut_off.store(!has_leader, Ordering::Relaxed);
            if !has_leader {
                send_clients_away();
            }
        }
    }
}
