//! The identity of a data directory: the node id, its Raft id, and the number of starts.
//!
//! The identity is stored in the file `identity.json`. Every new log gets a new Raft id, because a
//! server that has lost its log must not vote under its former id.

use serde::{Deserialize, Serialize};
use tribune_base::entropy::random_uuid;
use tribune_disk::FileDisk;
use tribune_storage::{DiskError, read_file, replace_file};
use uuid::Uuid;

/// The contents of `identity.json`: the ids of the agent that uses a data directory, and facts for
/// detecting lost files at the next start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// The version of the format of `identity.json`.
    format: u32,
    /// The node id, which clients see.
    pub node_id: Uuid,
    /// Identifies the Raft log in this data directory. A new log gets a new value. The upper 64
    /// bits are the server's Raft id.
    pub incarnation: Uuid,
    /// `tribune recover` gives this server a new Raft id, which must be written both to the Raft
    /// log and to `identity.json`. This field holds the UUID of the new id while that is in
    /// progress.
    ///
    /// If the recovery crashes, the next start looks for the new id in the log. If it is there,
    /// this UUID replaces `incarnation`, the UUID from which the Raft id is derived. Otherwise this
    /// UUID is discarded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered: Option<Uuid>,
    /// How many times an agent has started with this directory.
    pub boot_count: u64,
    /// True once all other files of the data directory exist. From then on none may be missing.
    #[serde(default)]
    pub is_complete: bool,
    /// True if the agent last ran as a client agent, and the data directory had no Raft log. A
    /// server normally refuses to start if its log is missing from a used data directory. This flag
    /// waives that check, so that a client agent can be restarted as a server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub had_no_log: bool,
    /// The length, at the last clean stop, of the file in which the agent saves its registered
    /// services and checks. If the length differs at the next start, the file is reported as
    /// damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registrations_bytes: Option<u64>,
    /// The newest segment of the log at the last clean stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_log_file: Option<String>,
    /// The position that the log is known to have reached, as read from the `log-mark` file. A
    /// shorter log is refused at startup.
    #[serde(skip)]
    pub log_mark: Option<u64>,
}

/// The version of the `identity.json` format that this program writes.
const FORMAT: u32 = 1;

/// The name of the identity file within the data directory.
pub const IDENTITY_FILE: &str = "identity.json";

/// Why the file `identity.json` in the data directory could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read or written.
    #[error("cannot access the identity of the data directory: {0}")]
    Disk(#[from] DiskError),
    /// The file is damaged.
    #[error(
        "file {IDENTITY_FILE:?} of the data directory is damaged: {0}. Restore it from a copy, or \
         delete it and start once with -accept-missing={IDENTITY_FILE}"
    )]
    Damaged(String),
    /// A newer version wrote the file.
    #[error(
        "file {IDENTITY_FILE:?} of the data directory has format {0}, which this version does not \
         know: run the later version that wrote it"
    )]
    Newer(u32),
}

impl Identity {
    /// Creates the ids for an agent that starts without an existing Raft log. The Raft id is always
    /// new and random. The node id is `node_id` if that is given, and random otherwise.
    pub fn fresh(node_id: Option<Uuid>) -> Identity {
        Identity {
            format: FORMAT,
            node_id: node_id.unwrap_or_else(random_uuid),
            incarnation: random_uuid(),
            recovered: None,
            boot_count: 0,
            is_complete: false,
            had_no_log: false,
            registrations_bytes: None,
            newest_log_file: None,
            log_mark: None,
        }
    }

    /// A replacement for the lost identity of the server with this Raft id.
    pub(crate) fn of_raft_id(raft_id: u64, node_id: Option<Uuid>) -> Identity {
        let (_, random_low_bits) = random_uuid().as_u64_pair();
        Identity {
            incarnation: Uuid::from_u64_pair(raft_id, random_low_bits),
            ..Identity::fresh(node_id)
        }
    }

    /// Reads the identity of a data directory. Returns `None` if the file does not exist.
    ///
    /// # Errors
    /// Fails if the file cannot be read or understood.
    pub fn read(data_dir: &FileDisk) -> Result<Option<Identity>, IdentityError> {
        let Some(bytes) = read_file(data_dir, IDENTITY_FILE)? else {
            return Ok(None);
        };
        match serde_json::from_slice::<Identity>(&bytes) {
            Ok(identity) if identity.format == FORMAT => Ok(Some(identity)),
            Ok(identity) => Err(IdentityError::Newer(identity.format)),
            Err(error) => Err(IdentityError::Damaged(error.to_string())),
        }
    }

    /// Increments the start counter, clears the fields that describe the last clean stop, and saves
    /// the identity.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn begin(&mut self, data_dir: &mut FileDisk) -> Result<(), DiskError> {
        self.boot_count += 1;
        self.registrations_bytes = None;
        self.newest_log_file = None;
        match self.save(data_dir) {
            // Ignore a full disk on a restart. The server has to be able to start anyway, because
            // clients can only delete data to free space while it is running.
            Err(DiskError::Full) if self.boot_count > 1 => {
                tracing::warn!("disk is full: could not update the start counter");
                Ok(())
            }
            result => result,
        }
    }

    /// The Raft id, which is never 0.
    pub fn raft_id(&self) -> u64 {
        raft_id(self.incarnation)
    }

    /// Replaces the identity file atomically.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The previous file then remains.
    pub fn save(&self, data_dir: &mut FileDisk) -> Result<(), DiskError> {
        // Serialising strings, numbers and booleans cannot fail.
        let json = serde_json::to_vec_pretty(self).unwrap_or_default();
        replace_file(data_dir, IDENTITY_FILE, &json)
    }
}

/// Derives a server's Raft id from `incarnation`, the random UUID that identifies its Raft log. The
/// id is the upper 64 bits of the UUID, except that 0 becomes 1, because Raft does not allow the id
/// 0.
pub(super) fn raft_id(incarnation: Uuid) -> u64 {
    let (high, _) = incarnation.as_u64_pair();
    high.max(1)
}
