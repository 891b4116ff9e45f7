//! Sets a gossip tag while the servers refuse a token with which this agent writes to the catalog.
//! The catalog cannot show this fault, because it keeps the last status that the token could write.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tribune_http_api::Api;
use tribune_local_services::Local;
use tribune_replica::agents::REFUSED_TOKEN;

/// When the servers reject this agent's ACL token for a catalog write, the agent makes the fault
/// visible with the `REFUSED_TOKEN` gossip tag. It first waits this long, which is enough for two
/// retries. A rejection can be temporary: a service's token may not be allowed to create the node,
/// so it is rejected until the node has been registered.
const DENIAL_TIME_MIN: Duration = Duration::from_millis(3500);

pub async fn announce(api: Arc<Api>, local: Local) {
    let mut denials = local.is_denied();
    loop {
        let mut is_denied = *denials.borrow_and_update();
        if is_denied {
            sleep(DENIAL_TIME_MIN).await;
            is_denied = *denials.borrow_and_update();
        }
        let tag = [(REFUSED_TOKEN, is_denied.then_some("1"))];
        if api.membership.lan.set_tags(tag).await.is_err() {
            return;
        }
        let changed = denials.wait_for(|is_denied_now| *is_denied_now != is_denied);
        if changed.await.is_err() {
            return;
        }
    }
}
