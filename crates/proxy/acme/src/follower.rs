//! Watches the ACME state that all balancers share, answers the open challenges in it, and confirms
//! that to the other balancers.

use std::sync::Arc;

use tokio::time::sleep;

use crate::challenges::Responder;
use crate::cluster::{Consistency, RETRY_PAUSE, to_json};
use crate::shared::Shared;
use crate::snapshot::Snapshot;

/// Watches the shared state forever. While the cluster is unreachable, the last snapshot stays in
/// use.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut responder = Responder::new(shared.store.clone());
    let presence = responder.follow(&Snapshot::default());
    shared.presence.set(Some(to_json(&presence)));

    let folder = shared.config.keys.state();
    let mut index = 0;
    // The first read may be stale, so that a balancer that starts while there is no leader still
    // gets its certificates.
    let mut consistency = Consistency::Any;
    loop {
        match shared.cluster.list(&folder, index, consistency).await {
            Ok((pairs, new_index)) => {
                // The index of a stale read is not used for blocking, because a lagging server
                // would keep the next query from seeing the newest state.
                index = if consistency == Consistency::Any {
                    0
                } else {
                    new_index.max(1)
                };
                consistency = Consistency::Newest;
                let snapshot = Snapshot::parse(&folder, pairs);
                let presence = responder.follow(&snapshot);
                shared.presence.set(Some(to_json(&presence)));
                shared.snapshot.send_replace(Some(Arc::new(snapshot)));
            }
            Err(error) => {
                // The task that writes the presence key fails for the same reason and logs a
                // warning, so the debug level is enough here.
                tracing::debug!(%error, "a load balancer cannot read the state of its orders");
                index = 0;
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
