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
    let Some(mut identity) = Identity::read(&root)? else { return Ok(()) };
    // This has no effect as long as there is a log.
    own_cluster::write(path, &RememberedCluster { id: successor, earlier: None, size: 0 })?;
    // A start must not take the log for lost.
    identity.is_complete = false;
    identity.save(&mut root)?;
    let former = format!("{FORMER_LOG}{}", identity.incarnation);
    fs::rename(path.join(LOG_DIR), path.join(former)).map_err(|error| {
        let (call, name) = ("rename", path.join(LOG_DIR).display().to_string());
        DiskError::Io { call, name, text: error.to_string() }
    })?;
    root.sync_dir()?;
    Ok(Identity::fresh(Some(identity.node_id)).save(&mut root)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::IDENTITY_FILE;
    use crate::{DataDir, DataDirOptions};

    #[test]
    fn the_next_start_has_a_new_log_and_the_same_node() {
        let path = std::env::temp_dir().join(format!("tribune-new-log-{}", std::process::id()));
        let open = || DataDir::open(&path, &DataDirOptions::default()).unwrap();
        let mut dir = open();
        let interrupted = fs::read(path.join(IDENTITY_FILE)).unwrap();
        fs::write(path.join(LOG_DIR).join("wal-0000000000000001"), "x").unwrap();
        fs::write(path.join(tribune_agent_core::REGISTRATIONS_FILE), "x").unwrap();
        dir.record_complete().unwrap();
        let (before, cluster) = (dir.identity.clone(), uuid::Uuid::from_u128(7).to_string());
        drop(dir);
        leave_log(&path, cluster.parse().unwrap()).unwrap();
        let after = open().identity;
        assert_eq!((after.node_id, after.boot_count), (before.node_id, 1));
        assert_ne!(after.raft_id(), before.raft_id());
        assert_eq!(fs::read_dir(path.join(LOG_DIR)).unwrap().count(), 0);
        let known = own_cluster::read(&path).unwrap().map(|known| known.id.to_string());
        assert_eq!(known, Some(cluster));
        let former = path.join(format!("{FORMER_LOG}{}", before.incarnation));
        assert_eq!(fs::read(former.join("wal-0000000000000001")).unwrap(), b"x");
        // The power failed before the new identity was written.
        fs::write(path.join(IDENTITY_FILE), interrupted).unwrap();
        let after = open().identity;
        assert_eq!(after.node_id, before.node_id);
        assert_ne!(after.raft_id(), before.raft_id());
        fs::remove_dir_all(path).unwrap();
    }
}
