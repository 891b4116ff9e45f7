//! Keeps the addresses of other agents on disk, and joins them again after a restart.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tribune_base::task::spawn_blocking;
use tribune_gossip::Members;
use tribune_gossip_driver::Gossip;
use tribune_gossip_driver::known_agents::{self, LAN};

use crate::joining::RETRY_DELAY_MIN;

/// How long to wait for more changes of the pool before the known agents are written to the disk.
const RECORD_DELAY: Duration = Duration::from_secs(1);

/// Joins the agents that were in the pool before a restart, until one answers.
pub(crate) async fn rejoin(gossip: &Gossip, data_dir: Option<PathBuf>, retry_interval: Duration) {
    let remembered = use_disk(data_dir, |dir| known_agents::read(dir, LAN))
        .await
        .unwrap_or_default();
    let remembered: Vec<String> = remembered.iter().map(ToString::to_string).collect();
    let mut delay = RETRY_DELAY_MIN;
    let is_alone = || gossip.watch().borrow().len() < 2;
    while !remembered.is_empty() && is_alone() {
        if gossip.join(&remembered).await.is_err() {
            return;
        }
        sleep(delay).await;
        delay = (delay * 2).min(retry_interval.max(RETRY_DELAY_MIN));
    }
}

/// Keeps the known agents on disk, for the next start.
pub(crate) async fn record(
    mut members: watch::Receiver<Members>,
    own_name: &str,
    data_dir: Option<PathBuf>,
) {
    let on_disk = use_disk(data_dir.clone(), |dir| known_agents::read(dir, LAN)).await;
    let mut on_disk = on_disk.unwrap_or_default();
    while members.changed().await.is_ok() {
        // Normally, wait a while before saving the list of other agents, so that several changes
        // share one write.
        //
        // Skip the wait if no list is on disk yet, because this agent might restart soon. At
        // startup, `check_label` needs the saved list to detect a configuration change that would
        // cut this agent off from the others.
        if !on_disk.is_empty() {
            sleep(RECORD_DELAY).await;
        }
        let others = known_agents::others(&members.borrow_and_update(), own_name);
        // If all other agents have failed, `others` is empty. Keep the old addresses on disk in
        // that case. Those agents may come back, and this agent needs their addresses to rejoin
        // them after a restart.
        if others != on_disk && !others.is_empty() {
            on_disk.clone_from(&others);
            use_disk(data_dir.clone(), move |dir| {
                known_agents::write(dir, LAN, &others)
            })
            .await;
        }
    }
}

/// Runs `work` in the data directory on a blocking thread. Returns `None` if there is no data
/// directory, or if `work` fails, in which case the error is logged.
pub(crate) async fn use_disk<T: Send + 'static, E: Display + Send + 'static>(
    data_dir: Option<PathBuf>,
    work: impl FnOnce(&Path) -> Result<T, E> + Send + 'static,
) -> Option<T> {
    let dir = data_dir?;
    // `work` reads or writes a file in the data directory. Do not call it if someone has deleted
    // that directory, because writing the file would create the directory again and so undo the
    // deletion.
    let work_if_dir_exists = move || dir.is_dir().then(|| work(&dir));
    let result_if_run = spawn_blocking(work_if_dir_exists).await.ok()?;
    let result = result_if_run?;
    result.inspect_err(|error| warn_of_disk(error)).ok()
}

fn warn_of_disk(error: &dyn Display) {
    tracing::warn!(%error, "cannot read or write the known agents; a restart may need retry_join");
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use tribune_gossip::{Member, MemberStatus, NodeDescription, Tags};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_first_peer_is_recorded_without_a_delay() {
        let dir = std::env::temp_dir().join(format!("tribune-peers-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let address = ([127, 0, 7, 1], 8301).into();
        let tags = Tags::default();
        let description = NodeDescription {
            name: "peer".into(),
            address,
            tags,
            versions: [0; 6],
        };
        let peer = Member {
            description: description.into(),
            status: MemberStatus::Alive,
        };
        let (pool, members) = watch::channel(Members::new());
        pool.send_replace([(peer.name.clone(), peer)].into());
        drop(pool);

        let began = Instant::now();
        record(members, "own", Some(dir.clone())).await;
        assert_eq!(
            Instant::now(),
            began,
            "the paused clock moves only for a sleep"
        );
        assert_eq!(known_agents::read(&dir, LAN).unwrap(), [address]);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
