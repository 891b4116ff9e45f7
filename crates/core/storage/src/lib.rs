//! The data on the disk. A server must keep what it has acknowledged, although the power can fail
//! during any write. So Raft entries are appended to a log with checksums, and synced before they
//! count. Snapshot files let the log drop its old segments, recovery reads both at a start, and a
//! ballast file keeps deletes possible on a full disk.
//!
//! This crate does not interpret entries. All IO goes through [`Disk`], so that the same code runs
//! on a real disk and on a simulated one.
//! Invariant: `open` finds everything that `append` acknowledged, or returns an error saying why.

#![forbid(unsafe_code)]

pub mod ballast;
pub mod batch;
#[cfg(any(test, feature = "crash-disk"))]
pub mod crash_disk;
pub mod disk;
mod frame;
pub mod log_writer;
mod options;
mod recover;
mod segment_file;
mod segments;
pub mod snapshot_file;
pub mod wal;

pub use self::batch::{Batch, HardState, LogEntry, SnapshotMeta};
pub use self::disk::{Disk, DiskError, read_file, replace_file};
pub use self::log_writer::{LogEvent, LogJob, LogOutput, LogWriter};
pub use self::options::{AppendError, Obstacle, OpenError, WalOptions};
pub use self::recover::{RecoveredLog, RecoveryReport, TornTail, read_log};
pub use self::segment_file::newest_log_file;
pub use self::segments::SegmentPlan;
pub use self::snapshot_file::{SnapshotDownload, SnapshotError, SnapshotPart, SnapshotReader};
pub use self::wal::Wal;
