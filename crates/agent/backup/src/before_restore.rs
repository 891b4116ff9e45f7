//! The backup of the data that a restore is about to replace. A server writes it into its data
//! directory: the file contains all secrets, so it must not stay on a client agent.
//!
//! `start` runs on the server, and saves the backups. `request` runs on the agent that restores,
//! and polls the server until the backup is saved.

use std::path::absolute;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tribune_api::operator::backup::SavedBackup;
use tribune_base::task::boxed;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{Cluster, ClusterError};
use tribune_config::RuntimeConfig;
use tribune_config::runtime::BackupConfig;
use tribune_server::BackupRequest;
use tribune_state::Caller;

use super::restore::RestoreError;
use super::{destination, save};

const DIRECTORY: &str = "before-restore";
/// How many of the backups that are saved automatically before a restore are kept. An operator may
/// try several restores before going back to the original state.
const BACKUPS_KEPT: u32 = 5;
const SAVE_TIME_MAX: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the task that saves a backup before each restore. The task stops when the returned sender
/// is dropped. Returns `None` if the server keeps no data on disk. `long_work` is the runtime for
/// slow jobs.
pub fn start(config: &RuntimeConfig, long_work: Handle) -> Option<mpsc::Sender<BackupRequest>> {
    if config.dev {
        return None;
    }
    let directory = config.role.data_dir.as_ref()?.join(DIRECTORY);
    let directory = absolute(&directory).unwrap_or(directory);
    let node = config.node.name.clone();
    let settings = BackupConfig {
        directory: Some(directory.clone()),
        keep: BACKUPS_KEPT,
        keep_for: Duration::ZERO,
        ..config.backup.clone()
    };
    let (sender, mut requests) = mpsc::channel::<BackupRequest>(1);
    tokio::spawn(boxed(async move {
        let mut last_id = None;
        let mut last_outcome = CallOutcome::Pending;
        while let Some((id, server, reply)) = requests.recv().await {
            // The agent that runs the restore polls this server with the same `id` until it gets
            // the outcome. Save a backup only for the first poll, and give later polls the same
            // outcome.
            if last_id != Some(id) {
                last_id = Some(id);
                destination::prepare(&settings).await;
                last_outcome = match save(&server, &settings, long_work.clone()).await {
                    Ok(file) => {
                        let path = directory.join(file).display().to_string();
                        tracing::info!(
                            path,
                            "saved the data before a restore: restore this file to go back"
                        );
                        CallOutcome::Saved(node.clone(), path)
                    }
                    Err(error) => CallOutcome::Failed(format!("{node}: {error}")),
                };
            }
            let _ = reply.send(last_outcome.clone());
        }
    }));
    Some(sender)
}

/// Asks a server to back up the current data, and waits for the result. Returns `None` if the
/// server keeps no data on disk, or runs a version without this feature.
pub(super) async fn request(
    cluster: &dyn Cluster,
    caller: &Caller,
    id: u64,
) -> Result<Option<SavedBackup>, RestoreError> {
    let began = Instant::now();
    let failure = loop {
        match cluster
            .call(ServerCall::SaveBackup(id), caller.clone())
            .await
        {
            Ok(CallOutcome::Saved(node, path)) => return Ok(Some(SavedBackup { node, path })),
            // The server answers `Pending` if the backup is not finished after a short wait.
            Ok(CallOutcome::Pending) | Err(ClusterError::RateLimited) => sleep(POLL_INTERVAL).await,
            Ok(CallOutcome::Failed(reason)) => break reason,
            Ok(_) | Err(ClusterError::UnknownRequest) => return Ok(None),
            Err(error) => return Err(RestoreError::Unchanged(error.to_string())),
        }
        if began.elapsed() > SAVE_TIME_MAX {
            break "it takes more than an hour".to_owned();
        }
    };
    Err(RestoreError::Unchanged(format!(
        "cannot save the current data first (-save=false skips that): {failure}"
    )))
}
