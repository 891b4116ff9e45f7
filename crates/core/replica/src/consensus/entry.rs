//! Converts entries between the form that the log stores and the form that the `raft` crate uses.

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};
use tribune_storage::LogEntry;

/// The kind of an empty entry, which each leader appends first.
const KIND_EMPTY: u8 = 0;
/// The kind of a log entry that contains a command for the state machine. Entries of all other
/// kinds are internal to Raft.
pub(crate) const KIND_COMMAND: u8 = 1;
/// The kind of an entry that changes the members of the cluster.
pub(crate) const KIND_MEMBERS: u8 = 2;

pub(super) fn log_entry(entry: &Entry) -> LogEntry {
    let kind = match entry.get_entry_type() {
        EntryType::EntryNormal if entry.data.is_empty() => KIND_EMPTY,
        EntryType::EntryNormal => KIND_COMMAND,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => KIND_MEMBERS,
    };
    LogEntry {
        index: entry.index,
        term: entry.term,
        kind,
        data: entry.data.clone(),
    }
}

pub(super) fn raft_entry(entry: &LogEntry) -> Entry {
    let entry_type = if entry.kind == KIND_MEMBERS {
        EntryType::EntryConfChangeV2
    } else {
        EntryType::EntryNormal
    };
    Entry {
        entry_type,
        index: entry.index,
        term: entry.term,
        data: Bytes::clone(&entry.data),
        ..Entry::default()
    }
}

/// The size of the log entries that are not yet synced to disk, split by the stage of writing that
/// they have reached.
#[derive(Default)]
pub(super) struct UnsyncedBytes {
    /// Bytes that were proposed to the `raft` crate, but that `Consensus::poll` has not yet
    /// collected for writing to the disk.
    pub proposed_bytes: usize,
    /// Bytes in the batch that the disk will write next.
    pub pending_bytes: usize,
    /// Bytes in the batch that the disk is writing.
    pub in_flight_bytes: usize,
}
