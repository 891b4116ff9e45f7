//! The data that the log stores: entries, the hard state of Raft, and the metadata of a snapshot.
//!
//! This crate does not interpret an entry: `data` and `kind` belong to the caller.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// One entry of the replicated log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    pub index: u64,
    pub term: u64,
    /// The type of the entry (command, configuration change, ...), defined by the caller.
    pub kind: u8,
    pub data: Bytes,
}

/// The state that a Raft server must persist besides its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    pub term: u64,
    /// The Raft id that got this server's vote in `term`; 0 if none did.
    pub vote: u64,
    /// The highest log index that this server knows to be committed.
    pub commit: u64,
}

/// The data of one `append`, which becomes durable completely or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Batch {
    /// Drop all entries and continue after this index, which a durable snapshot contains. A
    /// follower needs this after it has saved a snapshot from the leader that does not match its
    /// own log. The entries of this batch then follow that index.
    pub reset: Option<u64>,
    /// Entries with consecutive indexes. If the first index is not above the last index of the log,
    /// the log first drops its entries from there on, as Raft requires of a follower.
    pub entries: Vec<LogEntry>,
    /// The new hard state, or `None` to keep the current one.
    pub hard_state: Option<HardState>,
}

impl Batch {
    /// True if there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.reset.is_none() && self.entries.is_empty() && self.hard_state.is_none()
    }
}

/// The metadata of a snapshot: the index and term of its last log entry, and extra bytes that this
/// crate stores without interpreting them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SnapshotMeta {
    pub index: u64,
    pub term: u64,
    /// Bytes that the server wants to store in the header of the snapshot file, such as the list of
    /// Raft voters. This crate does not interpret them. The limit is
    /// `snapshot_file::EXTRA_BYTES_MAX` bytes.
    pub extra: Vec<u8>,
}
