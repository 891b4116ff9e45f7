//! Sets a gossip tag while the disk of a server is almost full. The Raft log reserves space ahead,
//! so writes would start to fail only much later. Only the diagnosis reads this tag.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tribune_base::task::spawn_blocking;
use tribune_replica::agents::LOW_SPACE;

use crate::LanPool;

/// The free space that the next segment of the Raft log needs.
const FREE_BYTES_MIN: u64 = 16 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the tag for low disk space up to date, until this agent leaves the pool.
pub async fn announce(pool: Arc<LanPool>, data_dir: PathBuf) {
    announce_below(&pool, &data_dir, FREE_BYTES_MIN).await;
}

pub(crate) async fn announce_below(pool: &LanPool, data_dir: &Path, free_bytes_min: u64) {
    loop {
        let path = data_dir.to_owned();
        let disk = spawn_blocking(move || tribune_os::machine::disk(&path)).await;
        // Some file systems report a total size of zero, and their free space means nothing.
        let is_low = matches!(disk, Ok(Ok(disk)) if disk.total > 0 && disk.free < free_bytes_min);
        let tags = [(LOW_SPACE, is_low.then_some("1"))];
        if pool.set_tags(tags).await.is_err() {
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}
