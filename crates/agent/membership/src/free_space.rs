//! Tells the gossip pool while the disk of a server has almost no free space. Its log has reserved
//! room, so writes alone would show that only much later. Only the diagnosis reads this tag.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tribune_base::task::spawn_blocking;
use tribune_replica::agents::LOW_SPACE;

use crate::LanPool;

/// The next segment of the log needs this much.
const FREE_BYTES_MIN: u64 = 16 << 20;
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until this agent has left the pool.
pub async fn announce(pool: Arc<LanPool>, data_dir: PathBuf) {
    announce_below(&pool, &data_dir, FREE_BYTES_MIN).await;
}

pub(crate) async fn announce_below(pool: &LanPool, data_dir: &Path, free_bytes_min: u64) {
    loop {
        let path = data_dir.to_owned();
        let disk = spawn_blocking(move || tribune_os::machine::disk(&path)).await;
        // Some file systems name no size.
        let is_low = matches!(disk, Ok(Ok(disk)) if disk.total > 0 && disk.free < free_bytes_min);
        if pool
            .set_tags([(LOW_SPACE, is_low.then_some("1"))])
            .await
            .is_err()
        {
            return;
        }
        sleep(LOOK_INTERVAL).await;
    }
}
