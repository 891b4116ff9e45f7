//! A restore takes the services and checks of running agents back in time. So the agent that made
//! it sends an event, and each agent registers its own again. One that misses the event does so at
//! its next full sync.

use std::time::Duration;

use tribune_agent_core::Request;
use tribune_base::entropy::random_u64;
use tribune_base::task::boxed;
use tribune_local_services::Local;
use tribune_membership::LanPool;

/// It has no payload, unlike the events of users.
pub const EVENT: &str = "tribune:restored";
/// The time for all servers to apply the restore.
const DELAY: Duration = Duration::from_secs(2);
/// The agents of a large pool must not all ask the servers at once.
const SPREAD_MS_PER_AGENT: u64 = 5;

pub async fn announce(pool: &LanPool, local: Option<Local>) {
    // It fails only after this agent has left.
    let _ = pool.send_event(EVENT.to_owned(), Vec::new()).await;
    begin(pool, local);
}

pub fn begin(pool: &LanPool, local: Option<Local>) {
    let Some(local) = local else { return };
    let agents = pool.watch().borrow().len().max(1) as u64;
    let delay = DELAY + Duration::from_millis(random_u64() % (agents * SPREAD_MS_PER_AGENT));
    tokio::spawn(boxed(async move {
        tokio::time::sleep(delay).await;
        // The log has the error.
        let _ = local.request(Request::SyncNow).await;
    }));
}
