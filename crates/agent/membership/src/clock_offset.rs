//! Sets a gossip tag while the clock of a server differs from the leader's. Only the diagnosis
//! reads this tag.

use std::sync::Arc;

use tokio::sync::watch;
use tribune_replica::agents::CLOCK_OFFSET;

use crate::LanPool;

/// Publishes in a gossip tag by how many seconds this server's clock differs from the leader's.
/// Keeps the tag up to date until this agent leaves the pool or its server stops.
pub async fn announce(pool: Arc<LanPool>, mut offsets_s: watch::Receiver<i64>) {
    loop {
        let offset_s = *offsets_s.borrow_and_update();
        let tag = (offset_s != 0).then(|| offset_s.to_string());
        let result = pool.set_tags([(CLOCK_OFFSET, tag.as_deref())]).await;
        if result.is_err() || offsets_s.changed().await.is_err() {
            return;
        }
    }
}
