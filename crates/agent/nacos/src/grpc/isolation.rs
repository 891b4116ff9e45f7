//! Sends the clients away from an agent that is cut off from the leader.
//!
//! A client stays with its server for as long as their connection works. Its instances would then
//! expire, and its lists go stale, although other agents may be fine.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_http_api::ApiHandle;
use tribune_registry::reads;

use super::session::Sessions;

/// Far longer than an election, and short enough for the clients to register elsewhere before their
/// leases end.
const LEADERLESS_TIME_MAX: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Closes all connections each time that the agent has been without a leader for too long. Their
/// instances stay registered. Never returns.
pub async fn send_clients_away(sessions: &Sessions, handle: &ApiHandle) {
    loop {
        await_long_absence_of_leader(handle).await;
        let sessions = sessions.all();
        if !sessions.is_empty() {
            tracing::warn!(
                connections = sessions.len(),
                "asking Nacos' clients to try another agent, because this one reaches no leader"
            );
        }
        for session in sessions {
            session.pushes.dismissed.cancel();
        }
    }
}

async fn await_long_absence_of_leader(handle: &ApiHandle) {
    let mut last_seen_at = Instant::now();
    while last_seen_at.elapsed() < LEADERLESS_TIME_MAX {
        sleep(CHECK_INTERVAL).await;
        if reads::has_leader(&handle.api()) {
            last_seen_at = Instant::now();
        }
    }
}
