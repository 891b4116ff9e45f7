//! A restore rolls back the services and checks of running agents. The agent that ran the restore
//! therefore sends a gossip event, on which each agent registers its own services and checks again.
//! An agent that misses the event does so at its next full sync.

use std::time::Duration;

use tribune_agent_core::Request;
use tribune_base::entropy::random_u64;
use tribune_base::task::boxed;
use tribune_local_services::Local;
use tribune_membership::LanPool;

/// The name of the gossip event that announces a restore. The event has no payload. That
/// distinguishes it from a user's event with the same name, which is always encoded as a JSON
/// object.
pub const EVENT: &str = "tribune:restored";
/// After a restore, an agent waits at least this long before it registers its services and checks
/// again. This gives all servers time to apply the restore.
const DELAY: Duration = Duration::from_secs(2);
/// After a restore, each agent waits for a random time before it registers its services and checks
/// again, so that the servers are not flooded. The longest wait is this many milliseconds times the
/// number of agents.
const SPREAD_MS_PER_AGENT: u64 = 5;

pub async fn announce(pool: &LanPool, local: Option<Local>) {
    // Sending fails only if this agent has left the pool.
    let _ = pool.send_event(EVENT.to_owned(), Vec::new()).await;
    begin(pool, local);
}

/// Schedules a sync of this agent's services and checks after a random delay.
pub fn begin(pool: &LanPool, local: Option<Local>) {
    let Some(local) = local else { return };
    let agents = pool.watch().borrow().len().max(1) as u64;
    let delay = DELAY + Duration::from_millis(random_u64() % (agents * SPREAD_MS_PER_AGENT));
    tokio::spawn(boxed(async move {
        tokio::time::sleep(delay).await;
        // Ignore the result. If writing the services and checks to the catalog fails, the
        // anti-entropy task logs the error itself.
        let _ = local.request(Request::SyncNow).await;
    }));
}
