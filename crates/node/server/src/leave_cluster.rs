//! Sets aside the log of a server that leaves its cluster for another one, the successor. The
//! server joins the successor at its next start.
//!
//! Invariant: after an interruption the server can still start, either with its former log, or with
//! no log and a new Raft id. The former log is never deleted.

use std::fs;
use std::path::Path;

use tribune_disk::{DirLock, FileDisk};
use tribune_gossip_driver::own_cluster;
use tribune_gossip_driver::own_cluster::RememberedCluster;
use tribune_replica::cluster_identity::ClusterId;
use tribune_storage::{Disk as _, DiskError};

use super::data_dir::{DataDirError, LOG_DIR};
use super::identity::Identity;

/// The start of the name that the log directory gets when the server leaves its cluster. The rest
/// of the name is the log's UUID.
const FORMER_LOG: &str = "log.former-";

/// Prepares a stopped server to leave its cluster and join `successor`. The log directory is
/// renamed, so the server next starts with an empty log and the old data is preserved. The server
/// keeps its services, its checks and its node id.
///
/// # Errors
/// Fails if the data directory is in use, or if a disk operation fails.
pub fn leave_log(path: &Path, successor: ClusterId) -> Result<(), DataDirError> {
    let _lock = DirLock::acquire(path)?;
    let mut root = FileDisk::open_existing(path)?;
    let Some(mut identity) = Identity::read(&root)? else {
        return Ok(());
    };

    // This server is leaving its cluster for the cluster `successor`. First write a file that tells
    // the server to join `successor` at its next start. Only afterwards is the old cluster's Raft
    // log moved aside. A crash in between is harmless, because the file is ignored while a log
    // exists.
    let remembered = RememberedCluster {
        id: successor,
        earlier: None,
        size: 0,
    };
    own_cluster::write(path, &remembered)?;

    // The Raft log is about to be moved aside. Mark the data directory as incomplete first, so that
    // a start after a crash does not report the log as lost.
    identity.is_complete = false;
    identity.save(&mut root)?;

    let former_log = format!("{FORMER_LOG}{}", identity.incarnation);
    fs::rename(path.join(LOG_DIR), path.join(former_log)).map_err(|error| DiskError::Io {
        call: "rename",
        name: path.join(LOG_DIR).display().to_string(),
        text: error.to_string(),
    })?;
    root.sync_dir()?;

    // The server gets a new Raft id, but keeps its node id.
    let new_identity = Identity::fresh(Some(identity.node_id));
    Ok(new_identity.save(&mut root)?)
}
