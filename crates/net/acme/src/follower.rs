//! Follows the shared state, answers its challenges, and says so to the other balancers.

use std::sync::Arc;

use tokio::time::sleep;

use crate::challenges::Responder;
use crate::cluster::{Consistency, RETRY_PAUSE, to_json};
use crate::shared::Shared;
use crate::snapshot::Snapshot;

/// Never returns. While the cluster does not answer, the last snapshot stays.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut responder = Responder::new(shared.store.clone());
    shared
        .presence
        .set(Some(to_json(&responder.follow(&Snapshot::default()))));
    // A balancer that starts while there is no leader still gets its certificates.
    let folder = shared.config.keys.state();
    let mut index = 0;
    let mut consistency = Consistency::Any;
    loop {
        match shared.cluster.list(&folder, index, consistency).await {
            Ok((pairs, new_index)) => {
                // A lagging server would keep a blocking query from seeing the newest state.
                index = if consistency == Consistency::Any {
                    0
                } else {
                    new_index.max(1)
                };
                consistency = Consistency::Newest;
                let snapshot = Snapshot::parse(&folder, pairs);
                shared
                    .presence
                    .set(Some(to_json(&responder.follow(&snapshot))));
                shared.snapshot.send_replace(Some(Arc::new(snapshot)));
            }
            Err(error) => {
                // The presence fails for the same reason, and warns of it.
                tracing::debug!(%error, "a load balancer cannot read the state of its orders");
                index = 0;
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
