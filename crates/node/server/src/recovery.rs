//! Recovers a cluster that has lost most of its servers: opens the data directory of a stopped
//! server, and makes that server continue alone. The `replica` crate decides how its log changes.
//!
//! Invariant: if the process is killed at any point, it leaves either the old state or the new one.
//! The server gets a new *incarnation*, a UUID from which its Raft id is derived. That UUID is
//! first saved in `identity.json` as a plan, and takes effect only once the log contains the id.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tribune_base::entropy::random_uuid;
use tribune_disk::{DirLock, FileDisk, LockError};
use tribune_replica::boot::{self, BootError};
use tribune_replica::recovery::{RecoveryError as ReplicaError, Survivor};
use tribune_storage::{DiskError, OpenError, WalOptions, read_log};

use super::data_dir::LOG_DIR;
use super::identity::{IDENTITY_FILE, Identity, IdentityError, raft_id};

/// The locked data directory of a stopped server, from which a cluster is recovered after most of
/// its other servers were lost.
pub struct SurvivingServer {
    pub identity: Identity,
    /// The server's log and state, as loaded from disk.
    pub data: Survivor,
    /// The data directory, which contains `identity.json`.
    data_dir: FileDisk,
    log_dir: FileDisk,
    _lock: DirLock,
}

/// Why a cluster cannot be recovered from a data directory.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The path does not exist, or is not the data directory of a server.
    #[error("{0:?} is not the data directory of a server: it has no {IDENTITY_FILE}")]
    NoServer(PathBuf),
    #[error("{0}. If an agent uses the directory, stop it first")]
    Lock(#[from] LockError),
    /// The data directory belongs to another user.
    #[error(
        "{path:?} belongs to the user {owner}: run this command as that user, for example with \
         `sudo -u '#{owner}'`, because the agent must read the new files"
    )]
    Owner {
        /// The data directory.
        path: PathBuf,
        /// The user id of the directory's owner.
        owner: u32,
    },
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file `identity.json`, which holds this server's node id and Raft id, cannot be read or
    /// written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The log is damaged.
    #[error(
        "the data of this server cannot be used, and nothing was changed: {0}. Use another server \
         that survived, or a copy of this directory"
    )]
    Log(#[from] OpenError),
    /// The log cannot be loaded.
    #[error("the data of this server cannot be loaded: {0}. Use another server that survived")]
    Load(#[from] BootError),
    /// This server's data cannot be turned into a cluster with this server as its only member.
    #[error(transparent)]
    Recovery(#[from] ReplicaError),
}

impl SurvivingServer {
    /// Locks the data directory of a stopped server and reads it. Updates `identity.json` if an
    /// earlier recovery was interrupted, but does not change the log.
    ///
    /// # Errors
    /// Fails if an agent is using the directory, or if the data is missing or damaged.
    pub fn open(path: &Path) -> Result<SurvivingServer, RecoverError> {
        let no_server = || RecoverError::NoServer(path.to_owned());
        if !path.join(IDENTITY_FILE).exists() || !path.join(LOG_DIR).exists() {
            return Err(no_server());
        }
        let owner = std::fs::metadata(path).map_or(0, |metadata| metadata.uid());
        if owner != tribune_os::posix::geteuid().as_raw() {
            return Err(RecoverError::Owner {
                path: path.to_owned(),
                owner,
            });
        }

        let lock = DirLock::acquire(path)?;
        let mut data_dir = FileDisk::open(path)?;
        let log_dir = FileDisk::open(&path.join(LOG_DIR))?;
        let identity = Identity::read(&data_dir)?.ok_or_else(no_server)?;
        // An earlier recovery may have been interrupted.
        let identity = finish(identity, &mut data_dir, &log_dir)?;
        let log = read_log(&log_dir, &WalOptions::default())?.ok_or(ReplicaError::NoCluster)?;
        let data = Survivor::load(&log_dir, log, identity.raft_id())?;
        Ok(SurvivingServer {
            identity,
            data,
            data_dir,
            log_dir,
            _lock: lock,
        })
    }

    /// Makes this server the only member of its cluster, so that it leads when it starts.
    ///
    /// # Errors
    /// Fails if the data does not allow a recovery, or cannot be written. The server then keeps its
    /// previous state.
    pub fn lead_alone(mut self) -> Result<(), RecoverError> {
        self.data.check()?;
        let incarnation = random_uuid();
        // The server gets a new Raft id, so that messages from its old cluster cannot reach it. The
        // id is derived from `incarnation`, and must be written both to `identity.json` and to the
        // log. To survive a crash between the two writes, first save `incarnation` as a pending
        // value. `finish` below switches to the new id only once the log contains it.
        self.identity.recovered = Some(incarnation);
        self.identity.save(&mut self.data_dir)?;
        // Making this server the only member of its cluster may lose writes that only the other
        // servers had. The event is therefore recorded under a random id, by which datacenters that
        // replicate from this one notice it.
        let recovery_id = random_uuid();
        self.data
            .recover(&mut self.log_dir, raft_id(incarnation), recovery_id)?;
        finish(self.identity, &mut self.data_dir, &self.log_dir)?;
        Ok(())
    }
}

/// Finishes a cluster recovery, which gives this server a new Raft id and makes it the only member
/// of its cluster. `identity.recovered` holds the UUID from which the new id is derived.
///
/// If the Raft log already contains the new id, this function saves that UUID as the server's
/// identity in `identity.json`. Otherwise the recovery was interrupted before it changed the log,
/// and the server keeps its old id.
///
/// # Errors
/// Fails if the log cannot be read, or `identity.json` cannot be written.
pub(super) fn finish(
    mut identity: Identity,
    data_dir: &mut FileDisk,
    log_dir: &FileDisk,
) -> Result<Identity, RecoverError> {
    let Some(pending_incarnation) = identity.recovered.take() else {
        return Ok(identity);
    };
    let log = read_log(log_dir, &WalOptions::default())?;
    // A recovery rewrites the log so that this server, under a new Raft id, is the cluster's only
    // member. `boot::writer` reads the only member's id from the log. If that is the new id, the
    // recovery has taken effect.
    let raft_id_in_log = log.and_then(|log| boot::writer(&log));
    if raft_id_in_log == Some(raft_id(pending_incarnation)) {
        identity.incarnation = pending_incarnation;
    }
    identity.save(data_dir)?;
    Ok(identity)
}
