//! Opens the data directory, and checks that it belongs to Tribune and that no file is missing. A
//! server that started without some of its files would silently lose data.
//!
//! The file `identity.json` records which files must exist, and their state at the last clean stop.
//! A missing file is an error once the agent has created all of its files (`is_complete`), unless
//! the operator accepts the loss with the flag `-accept-missing`. A missing Raft log is no loss for
//! a client agent, nor for a server that last ran as a client without one (`had_no_log`).
//!
//! Invariant: nothing is written until the directory is known to be complete or new.

use std::path::{Path, PathBuf};

use tribune_agent_core::REGISTRATIONS_FILE;
use tribune_disk::{DirLock, FileDisk, LockError};
use tribune_state::NodeName;
use tribune_storage::{DiskError, newest_log_file, snapshot_file};
use uuid::Uuid;

use super::identity::{IDENTITY_FILE, Identity, IdentityError};
use super::log_mark;
use super::recovery::{self, RecoverError};
use super::start::{ServerError, recover_identity};

/// The directory of the log within the data directory.
pub(super) const LOG_DIR: &str = "log";

/// Files that appear only in the data directory of a Consul server.
///
/// Source: Consul 2.1 documentation of `data_dir`, and directories that its agents have made.
pub const CONSUL_SERVER_FILES: [&str; 4] = [
    "raft/raft.db",
    "raft/wal",
    "raft/peers.info",
    "server_metadata.json",
];
/// Files that appear in the data directory of any Consul agent, including a client agent.
pub const CONSUL_CLIENT_FILES: [&str; 2] = ["serf", "node-id"];

/// The file in which an operator lists the surviving servers to recover a Consul cluster.
///
/// Source: Consul 2.1 documentation, "Disaster recovery".
const PEERS_FILE: &str = "raft/peers.json";

/// Completes the error message for a missing Raft log, after the words "PATH is missing, ". The
/// log's segment files have names that start with `wal-`.
const MISSING_LOG_TEXT: &str = "or has no wal- file: it contains all keys, sessions and services";

/// A locked data directory that is ready for an agent.
#[derive(Debug)]
pub struct DataDir {
    /// The identity of the node.
    pub identity: Identity,
    /// The directory of the log.
    pub disk: FileDisk,
    /// The data directory itself.
    directory: FileDisk,
    is_client: bool,
    /// Keeps the directory locked until the agent stops.
    _lock: DirLock,
}

/// The options for opening a data directory.
#[derive(Clone, Debug, Default)]
pub struct DataDirOptions {
    pub node: NodeName,
    /// The node id from the agent's configuration, if one is set.
    pub node_id: Option<Uuid>,
    /// The files whose loss the operator has accepted with the flag `-accept-missing`.
    pub accepted: Vec<String>,
    /// True for a client agent, which has no log.
    pub is_client: bool,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another agent is using the directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file `identity.json`, which holds the node id and the Raft id, cannot be read or
    /// written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The directory belongs to Consul.
    #[error(
        "data directory {path:?} belongs to Consul ({file} is in it). To replace a Consul server, \
         run `tribune migrate run -in-place` while Consul runs. To copy only its data, give this \
         server an empty directory, and use `consul snapshot save` and `tribune snapshot restore`"
    )]
    Consul {
        /// The data directory.
        path: PathBuf,
        /// The name of a file in the directory that shows that Consul has used it.
        file: &'static str,
    },
    /// The directory contains `peers.json`, which only Consul reads to recover a cluster.
    #[error(
        "{file:?} has no effect in Tribune: to continue with this server after most others were \
         lost, run `tribune recover -data-dir={path}`, which says what to do. Delete the file \
         afterwards",
        path = path.display()
    )]
    PeersFile {
        /// The data directory.
        path: PathBuf,
        file: PathBuf,
    },
    /// A file is missing.
    #[error(
        "{file:?} is missing, {holds}: restore it from a copy, or start once with \
         -accept-missing={name} {instead}"
    )]
    Missing {
        /// The path of the missing file or directory.
        file: PathBuf,
        /// The value of `-accept-missing` that accepts the loss of this file.
        name: &'static str,
        /// A phrase for the error message that tells the operator what the missing file was for,
        /// such as "which identifies the agent".
        holds: &'static str,
        /// The end of the error message, which says how the agent would continue without the
        /// missing file.
        instead: &'static str,
    },
    /// The registrations file is shorter or longer than it was when the agent stopped.
    #[error(
        "{file:?} is damaged: it has {found} bytes, but had {expected} when the agent stopped. \
         Restore it from a copy, or start once with -accept-missing={REGISTRATIONS_FILE} to \
         continue with the rest"
    )]
    Truncated {
        file: PathBuf,
        /// The current length of the file, in bytes.
        found: u64,
        /// The length that the file should have, in bytes.
        expected: u64,
    },
    /// The registrations file is empty, although the agent never leaves it so.
    #[error(
        "{file:?} is damaged: it has 0 bytes. Restore it from a copy, or start once with \
         -accept-missing={REGISTRATIONS_FILE} to continue without it"
    )]
    Empty { file: PathBuf },
    /// The directory, or a part of it, was removed while the agent was running.
    #[error(
        "{path:?} was removed or truncated while the agent ran: put it back before the next \
         start, or its data will be missing"
    )]
    Removed {
        /// The missing or truncated file, or the data directory itself if all of it is gone.
        path: PathBuf,
    },
    /// A run of `tribune recover` was interrupted, and cannot be completed.
    #[error(transparent)]
    Recovery(#[from] RecoverError),
    /// The file `identity.json` is missing, and cannot be rebuilt from the log.
    #[error("the server's identity cannot be restored from its log: {0}")]
    Recover(#[from] Box<ServerError>),
}

/// A loss that the operator has accepted with `-accept-missing`, and that affects the identity.
///
/// The loss of the registrations, or of only the log's newest segment, leaves the identity as it
/// is. So `None` in place of this type means that nothing is missing, or only one of those.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IdentityLoss {
    /// `identity.json` is gone. It is rebuilt from the log if there is one, and is otherwise new.
    Identity,
    /// The whole Raft log is gone, so the server gets a new Raft id.
    WholeLog,
}

impl IdentityLoss {
    fn file_name(self) -> &'static str {
        match self {
            IdentityLoss::Identity => IDENTITY_FILE,
            IdentityLoss::WholeLog => LOG_DIR,
        }
    }
}

impl DataDir {
    /// Opens a data directory. Creates it if it does not exist.
    ///
    /// # Errors
    /// Fails if the directory is in use, or belongs to Consul. Also fails if a required file is
    /// missing, unless the operator has named it with `-accept-missing`.
    pub fn open(path: &Path, options: &DataDirOptions) -> Result<DataDir, DataDirError> {
        refuse_consul(path)?;
        let lock = DirLock::acquire(path)?;
        let mut directory = FileDisk::open(path)?;
        let saved = Identity::read(&directory)?;
        let identity_loss = match &saved {
            Some(identity) => check_with_identity(path, identity, options)?,
            None => check_without_identity(path, options)?,
        };

        let log = FileDisk::open(&path.join(LOG_DIR))?;
        let saved = saved
            .map(|identity| recovery::finish(identity, &mut directory, &log))
            .transpose()?;
        let mut identity = identity_for_start(path, options, &log, saved, identity_loss)?;
        if let Some(loss) = identity_loss {
            tracing::warn!(
                missing = loss.file_name(),
                "continuing without a part of the data directory"
            );
        }

        identity.node_id = options.node_id.unwrap_or(identity.node_id);
        // A client agent has no Raft log. Record that, so that if this agent is later restarted as
        // a server, it does not mistake the missing log for lost data and refuse to start.
        identity.had_no_log = options.is_client && !has_log(path);
        // The server refuses to start with a Raft log that ends before the saved log mark. So
        // remove the mark if the operator has accepted the loss of entries, whether of the whole
        // log or only of its end.
        if options.has_accepted(LOG_DIR) {
            log_mark::remove(path);
        }
        identity.log_mark = log_mark::read(path, identity.raft_id());
        // Update `identity.json` for this run. That increments the count of starts, and clears the
        // record of the last clean shutdown.
        identity.begin(&mut directory)?;
        Ok(DataDir {
            identity,
            disk: log,
            directory,
            is_client: options.is_client,
            _lock: lock,
        })
    }

    /// Returns a monitor that notices when a part of the directory is removed.
    pub fn monitor(&self) -> DirMonitor {
        let log = if self.is_client {
            None
        } else {
            Some(self.disk.clone())
        };
        DirMonitor {
            directory: self.directory.clone(),
            log,
            has_seen_registrations: false,
        }
    }

    /// Records in `identity.json` that the agent has created all required files of its data
    /// directory. From then on, the agent refuses to start if one of them is missing.
    ///
    /// # Errors
    /// Fails if the identity cannot be written.
    pub fn record_complete(&mut self) -> Result<(), DataDirError> {
        if !self.identity.is_complete && registrations_bytes(self.directory.root()).is_some() {
            self.identity.is_complete = true;
            self.identity.save(&mut self.directory)?;
        }
        Ok(())
    }

    /// At a clean stop, saves in `identity.json` the name of the newest Raft log segment and the
    /// length of the file of registered services. The next start compares them with the directory
    /// to detect lost data. Call this after the last write to the directory.
    ///
    /// # Errors
    /// Fails if `identity.json` cannot be written, or if somebody has removed the directory or the
    /// Raft log.
    pub fn record_stop(mut self) -> Result<(), DataDirError> {
        if !self.directory.is_directory_in_place() {
            return Err(DataDirError::Removed {
                path: self.directory.root().to_owned(),
            });
        }
        self.identity.registrations_bytes = registrations_bytes(self.directory.root());
        let removed = if self.is_client {
            None
        } else {
            self.disk.removed()
        };
        if removed.is_none() {
            self.identity.newest_log_file = newest_log_file(&self.disk)?;
        }
        // Save `identity.json` even if somebody has deleted the Raft log. The next start then
        // reports the log as missing, instead of silently starting without data.
        self.identity.save(&mut self.directory)?;
        match removed {
            Some(path) => Err(DataDirError::Removed { path }),
            None => Ok(()),
        }
    }
}

/// Notices when somebody removes a part of a data directory in use.
#[derive(Debug)]
pub struct DirMonitor {
    directory: FileDisk,
    /// The directory of the log, or `None` on a client agent.
    log: Option<FileDisk>,
    /// True once the file of registered services and checks has been seen on disk. If it is missing
    /// after that, somebody has removed it.
    has_seen_registrations: bool,
}

impl DirMonitor {
    /// Returns a path that the agent uses but that has been removed, or `None` if nothing is
    /// missing.
    pub fn removed(&mut self) -> Option<PathBuf> {
        if !self.directory.is_directory_in_place() {
            return Some(self.directory.root().to_owned());
        }
        let has_registrations = registrations_bytes(self.directory.root()).is_some();
        self.has_seen_registrations |= has_registrations;
        if self.has_seen_registrations && !has_registrations {
            return Some(self.directory.root().join(REGISTRATIONS_FILE));
        }
        self.log.as_ref().and_then(FileDisk::removed)
    }
}

/// Chooses the identity with which the agent starts. `saved` is the content of `identity.json`.
fn identity_for_start(
    path: &Path,
    options: &DataDirOptions,
    log: &FileDisk,
    saved: Option<Identity>,
    identity_loss: Option<IdentityLoss>,
) -> Result<Identity, DataDirError> {
    let Some(saved) = saved else {
        if identity_loss == Some(IdentityLoss::Identity) && has_log(path) {
            return Ok(recover_identity(log, &options.node).map_err(Box::new)?);
        }
        let node_id_to_keep = None;
        return Ok(Identity::fresh(node_id_to_keep));
    };
    let is_log_lost = identity_loss == Some(IdentityLoss::WholeLog);
    // A server also starts a new log if its directory is not marked complete: its first start ended
    // before it created the log, or the log was set aside in order to join another cluster. A
    // former client agent's directory is marked complete, so that agent keeps its identity.
    let starts_new_log = || !saved.is_complete && !options.is_client && !has_log(path);
    if !is_log_lost && !starts_new_log() {
        return Ok(saved);
    }
    // Without its log, the server has forgotten its votes and entries, so it needs a new Raft id.
    Ok(Identity::fresh(Some(saved.node_id)))
}

/// Fails if the directory belongs to Consul, or contains Consul's file for cluster recovery.
fn refuse_consul(path: &Path) -> Result<(), DataDirError> {
    let mut files = CONSUL_SERVER_FILES.into_iter().chain(CONSUL_CLIENT_FILES);
    let found = files.find(|file| path.join(file).exists());
    if let Some(file) = found
        && !path.join(IDENTITY_FILE).exists()
    {
        return Err(DataDirError::Consul {
            path: path.to_owned(),
            file,
        });
    }
    let file = path.join(PEERS_FILE);
    if file.exists() {
        Err(DataDirError::PeersFile {
            path: path.to_owned(),
            file,
        })
    } else {
        Ok(())
    }
}

/// Checks a data directory that has no `identity.json`. Returns `None` if the directory is new.
/// Otherwise the file was lost, which is an error unless `-accept-missing` lists it.
fn check_without_identity(
    path: &Path,
    options: &DataDirOptions,
) -> Result<Option<IdentityLoss>, DataDirError> {
    let has_log = has_log(path);
    if !has_log && registrations_bytes(path).is_none() {
        return Ok(None);
    }
    let instead = if has_log {
        "to restore it from the log"
    } else {
        "to get a new one"
    };
    options.require_accepted(path, IDENTITY_FILE, "which identifies the agent", instead)?;
    if !has_log && !options.is_client {
        options.require_accepted(path, LOG_DIR, MISSING_LOG_TEXT, "to start without any")?;
    }
    // If the Raft log is missing too, the server needs a new Raft id, which is what
    // `IdentityLoss::WholeLog` would ask the caller for. `IdentityLoss::Identity` is enough here,
    // because the caller creates a whole new identity when both files are missing.
    Ok(Some(IdentityLoss::Identity))
}

/// Checks that no file is missing from a data directory that has an `identity.json`, unless the
/// operator has accepted the loss with `-accept-missing`.
///
/// Returns `Some(WholeLog)` if the whole Raft log is gone, because the server then needs a new Raft
/// id. Other accepted losses do not affect the server's identity, so they give `None`.
fn check_with_identity(
    path: &Path,
    identity: &Identity,
    options: &DataDirOptions,
) -> Result<Option<IdentityLoss>, DataDirError> {
    if !identity.is_complete {
        return Ok(None);
    }
    check_registrations(path, identity, options)?;
    if options.is_client || identity.had_no_log {
        return Ok(None);
    }
    if !has_log(path) {
        options.require_accepted(path, LOG_DIR, MISSING_LOG_TEXT, "to start without any")?;
        return Ok(Some(IdentityLoss::WholeLog));
    }
    // Check that the newest log segment is still the one from the last clean stop. A log without
    // any segment is not reported here, because opening it fails later anyway.
    let is_newest = |name: &str| newest_segment(path).is_none_or(|found| found == name);
    match &identity.newest_log_file {
        Some(newest) if !is_newest(newest) && !options.has_accepted(LOG_DIR) => {
            Err(DataDirError::Missing {
                file: path.join(LOG_DIR).join(newest),
                name: LOG_DIR,
                holds: "which contains the newest writes",
                instead: "to continue without them",
            })
        }
        _ => Ok(None),
    }
}

/// Fails if the file of registered services and checks is missing or has the wrong length, unless
/// `-accept-missing` lists it.
fn check_registrations(
    path: &Path,
    identity: &Identity,
    options: &DataDirOptions,
) -> Result<(), DataDirError> {
    let Some(found) = registrations_bytes(path) else {
        let holds = "which contains the services and checks that were registered with this agent";
        options.require_accepted(path, REGISTRATIONS_FILE, holds, "to continue without them")?;
        return Ok(());
    };
    if options.has_accepted(REGISTRATIONS_FILE) {
        return Ok(());
    }
    // The file must still have the size that was recorded at the last clean stop. If no size was
    // recorded, it must at least not be empty, because the agent never writes an empty file.
    let file = path.join(REGISTRATIONS_FILE);
    match identity.registrations_bytes {
        Some(expected) if found != expected => Err(DataDirError::Truncated {
            file,
            found,
            expected,
        }),
        None if found == 0 => Err(DataDirError::Empty { file }),
        _ => Ok(()),
    }
}

impl DataDirOptions {
    fn has_accepted(&self, name: &str) -> bool {
        self.accepted.iter().any(|accepted| accepted == name)
    }

    /// Fails with the error for the missing file `name`, unless `-accept-missing` lists it.
    fn require_accepted(
        &self,
        path: &Path,
        name: &'static str,
        holds: &'static str,
        instead: &'static str,
    ) -> Result<(), DataDirError> {
        if self.has_accepted(name) {
            return Ok(());
        }
        Err(DataDirError::Missing {
            file: path.join(name),
            name,
            holds,
            instead,
        })
    }
}

/// The current length of the registrations file, or `None` if it is missing or inaccessible.
fn registrations_bytes(path: &Path) -> Option<u64> {
    std::fs::metadata(path.join(REGISTRATIONS_FILE))
        .ok()
        .map(|metadata| metadata.len())
}

/// True if the log has a segment or a snapshot. Temporary files and the ballast file, which only
/// reserves disk space, do not count.
fn has_log(path: &Path) -> bool {
    let has_snapshot = |disk| snapshot_file::list(&disk).is_ok_and(|found| !found.is_empty());
    newest_segment(path).is_some() || log_disk(path).is_some_and(has_snapshot)
}

/// Returns the file name of the log's newest segment, if the log has one and can be read.
fn newest_segment(path: &Path) -> Option<String> {
    let disk = log_disk(path)?;
    newest_log_file(&disk).ok().flatten()
}

fn log_disk(path: &Path) -> Option<FileDisk> {
    let directory = path.join(LOG_DIR);
    if !directory.is_dir() {
        return None;
    }
    FileDisk::open(&directory).ok()
}
