//! Puts the log of a server aside whose cluster ends for another one. The next start joins that.
//!
//! Invariant: an interruption leaves a directory that starts: with the former log, or without any
//! and with another Raft id. The former log is never removed.

use std::fs;
use std::path::Path;

use tribune_disk::{DirLock, FileDisk};
use tribune_gossip_driver::own_cluster;
use tribune_gossip_driver::own_cluster::RememberedCluster;
use tribune_replica::clusters::ClusterId;
use tribune_storage::{Disk as _, DiskError};

use super::data_dir::{DataDirError, LOG_DIR};
use super::identity::Identity;

/// The name of the folder with a former log, before the id of that log.
const FORMER_LOG: &str = "log.former-";

/// Puts the log in the data directory of a stopped server aside, and remembers the cluster to join.
/// Services, checks and the node ID remain.
///
/// # Errors
/// If the directory is in use, or the disk fails.
pub fn leave_log(path: &Path, successor: ClusterId) -> Result<(), DataDirError> {
    let _lock = DirLock::acquire(path)?;
    let mut root = FileDisk::open_existing(path)?;
    let Some(mut identity) = Identity::read(&root)? else {
        return Ok(());
    };
    // This has no effect as long as there is a log.
    own_cluster::write(
        path,
        &RememberedCluster {
            id: successor,
            earlier: None,
            size: 0,
        },
    )?;
    // A start must not take the log for lost.
    identity.is_complete = false;
    identity.save(&mut root)?;
    let former = format!("{FORMER_LOG}{}", identity.incarnation);
    fs::rename(path.join(LOG_DIR), path.join(former)).map_err(|error| {
        let call = "rename";
        let name = path.join(LOG_DIR).display().to_string();
        DiskError::Io {
            call,
            name,
            text: error.to_string(),
        }
    })?;
    root.sync_dir()?;
    Ok(Identity::fresh(Some(identity.node_id)).save(&mut root)?)
}
