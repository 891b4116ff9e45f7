//! Watches the ACME state that all balancers share, answers the open challenges in it, and confirms
//! that to the other balancers.
//!
//! A certificate authority may send its challenge to any balancer. Each one therefore publishes its
//! *presence* in the KV store: a record of the challenges that it can answer.

use std::sync::Arc;

use tokio::time::sleep;

use crate::challenges::Responder;
use crate::kv_storage::{Consistency, RETRY_PAUSE, to_json};
use crate::shared::Shared;
use crate::snapshot::Snapshot;

/// The index with which a query returns at once, instead of waiting for a change.
const DO_NOT_BLOCK: u64 = 0;

/// Watches the KV keys in which the load balancers share their ACME state, and keeps
/// `shared.snapshot` equal to them. Never returns. While the cluster is unreachable, the values
/// that were last read stay in use.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut responder = Responder::new(shared.store.clone());
    let presence = responder.follow(&Snapshot::default());
    shared.presence.set(Some(to_json(&presence)));

    let folder = shared.config.keys.state();
    let mut index = DO_NOT_BLOCK;
    // The first read may be stale, so that a balancer that starts while there is no leader still
    // gets its certificates.
    let mut consistency = Consistency::Any;
    loop {
        match shared.cluster.list(&folder, index, consistency).await {
            Ok((pairs, new_index)) => {
                // Choose the index for the next blocking query on `folder`. If the read that just
                // finished was allowed to be stale, its data may be outdated. Use `DO_NOT_BLOCK`
                // then, so that the next read returns the newest data at once. Otherwise use
                // `new_index`, so that it waits for a change. An index of 0 would not block, so use
                // at least 1.
                index = if consistency == Consistency::Any {
                    DO_NOT_BLOCK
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
                // Reading the shared ACME state from the KV store has failed. Log that only at the
                // debug level. Another task (`shared.presence`) regularly writes to the same store,
                // and already logs a warning if it cannot.
                tracing::debug!(%error, "a load balancer cannot read the state of its orders");
                index = DO_NOT_BLOCK;
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
