//! The options of the write-ahead log, and the errors from opening it and appending to it. The log
//! is stored as a series of files, which are called segments.

use crate::ballast::BALLAST_BYTES;
use crate::disk::DiskError;

/// The size of the first segment: small, so that a new server accepts writes quickly.
pub const SEGMENT_BYTES_FIRST: u64 = 1 << 20;

/// The maximum size of a segment. Each segment is twice as long as the one before, up to this size.
/// Recovery holds one segment in memory, and even a small disk must have room for two.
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
    /// The size of the ballast file, which reserves space for a full disk. 0 disables the ballast.
    pub ballast_bytes: u64,
}

impl WalOptions {
    /// The default options with this salt.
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
    /// Another process removed or replaced the log file. The log is unchanged, and is usable again
    /// once the file is back.
    #[error("the files of the log were removed")]
    Removed,
    /// The disk is read-only. The log is unchanged, and is usable again once the disk is writable.
    #[error("the disk is read-only")]
    ReadOnly,
    /// The batch breaks a rule of the log. The log is unchanged and usable.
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

/// Why the log accepts no batch for now. The operator can remove each cause while the server runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The disk has no space left.
    Full,
    /// Somebody removed or replaced the files of the log.
    Removed,
    ReadOnly,
}

/// Why a directory cannot be opened. Except for temporary files, nothing in it has changed.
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
