//! The options of the write-ahead log, and the errors from opening it and appending to it. The log
//! is stored as a series of files, which are called segments.

use crate::ballast::BALLAST_BYTES;
use crate::disk::DiskError;

/// The size of the first segment: small, so that a new server accepts writes quickly.
pub const SEGMENT_BYTES_FIRST: u64 = 1 << 20;

/// The normal maximum size of a segment, which is one file of the log. A segment is normally twice
/// as long as the one before, up to this size. A single record that needs more room gets a larger
/// segment.
///
/// The size is limited for two reasons. Crash recovery reads a whole segment into memory. And even
/// a small disk must have room for two segments, because the next one is created before the current
/// one is full.
pub const SEGMENT_BYTES_MAX: u64 = 16 << 20;

/// The options of a log.
#[derive(Debug, Clone)]
pub struct WalOptions {
    /// Salts the checksums in new log files. Use a random value: a client that knew the salt could
    /// store bytes that crash recovery would mistake for a valid log record. Each file stores its
    /// own salt, so the value may change on a restart.
    pub salt: u64,
    pub segment_bytes_first: u64,
    pub segment_bytes_max: u64,
    /// The size of the ballast, a dummy file that the log deletes when the disk is full. The freed
    /// space lets the log still record commands that delete data. 0 disables the ballast.
    pub ballast_bytes: u64,
}

impl WalOptions {
    /// Returns the default options with the given `salt`, a random number that is mixed into the
    /// log's checksums so that clients cannot forge a log record.
    pub fn salted(salt: u64) -> WalOptions {
        WalOptions {
            salt,
            ..WalOptions::default()
        }
    }
}

impl Default for WalOptions {
    fn default() -> WalOptions {
        WalOptions {
            salt: 0,
            segment_bytes_first: SEGMENT_BYTES_FIRST,
            segment_bytes_max: SEGMENT_BYTES_MAX,
            ballast_bytes: BALLAST_BYTES,
        }
    }
}

/// Why a batch was not appended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The disk is full. The log is unchanged and usable.
    #[error("no space left on the disk for the log")]
    Full,
    /// Another process has moved, deleted or replaced the log file. The batch was not appended.
    /// Appends work again once the original file is back in its place.
    #[error("the files of the log were removed")]
    Removed,
    /// The disk is read-only. The log is unchanged, and is usable again once the disk is writable.
    #[error("the disk is read-only")]
    ReadOnly,
    /// The entries that the caller wants to append are invalid, for example because they would
    /// leave a gap in the indexes or overwrite a committed entry. Nothing was written, and the log
    /// is still usable.
    #[error("the log refuses this batch: {reason}")]
    Refused { reason: String },
    /// It is unknown whether the batch is durable. The process must stop.
    #[error("the log cannot continue: {reason}")]
    Fatal { reason: String },
}

impl AppendError {
    /// Returns the temporary cause of this error, or `None` if retrying the batch cannot help.
    pub fn obstacle(&self) -> Option<Obstacle> {
        match self {
            AppendError::Full => Some(Obstacle::Full),
            AppendError::Removed => Some(Obstacle::Removed),
            AppendError::ReadOnly => Some(Obstacle::ReadOnly),
            AppendError::Refused { .. } | AppendError::Fatal { .. } => None,
        }
    }
}

/// A temporary reason why entries cannot be appended to the log. Appends work again as soon as the
/// operator has fixed the problem, without a restart of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The disk has no space left.
    Full,
    /// Somebody removed or replaced the files of the log.
    Removed,
    ReadOnly,
}

/// Why the log in a data directory cannot be opened. If the log is found to be damaged, it and the
/// snapshots are left unchanged, but temporary files from an earlier run may have been deleted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("log file {file:?} is damaged at offset {offset}: {reason}")]
    Corrupt {
        file: String,
        offset: u64,
        reason: &'static str,
    },
    #[error("log file {file:?} has format {found}, which only a newer version reads")]
    NewerVersion { file: String, found: u8 },
    #[error(
        "the log starts after entry {log_start_index}, but the newest usable snapshot ends at \
         {snapshot_index}{}",
        list_damaged(damaged)
    )]
    SnapshotMissing {
        log_start_index: u64,
        snapshot_index: u64,
        damaged: Vec<String>,
    },
    #[error(
        "the log ends at entry {last_index}, but entry {commit_index} was committed{}",
        list_damaged(damaged)
    )]
    EntriesMissing {
        last_index: u64,
        commit_index: u64,
        damaged: Vec<String>,
    },
    #[error("the directory has snapshots, such as {snapshot:?}, but no log file")]
    LogMissing { snapshot: String },
    #[error("the log can be read but not written: {reason}")]
    Unwritable { reason: String },
}

fn list_damaged(damaged: &[String]) -> String {
    if damaged.is_empty() {
        String::new()
    } else {
        format!(" (tried: {})", damaged.join("; "))
    }
}
