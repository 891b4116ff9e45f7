//! The state's record of backups: their schedule, the last restore, and any restore in progress.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::rows::Row;
use super::staged::{RestoreProgress, StagedRestore};
use crate::ids::Index;

#[derive(Clone, Debug, Default)]
pub(crate) struct BackupTables {
    pub history: BackupHistory,
    /// The restore that is in progress, with the data that has arrived for it so far.
    pub staged: Option<Arc<StagedRestore>>,
}

impl BackupTables {
    /// Returns a copy of these tables for the immutable state from which queries are answered and
    /// Raft snapshots are written. If a restore is in progress, a snapshot must contain the rows
    /// that have arrived so far, so the copy includes them.
    ///
    /// The copy omits the catalog's lookup tables for those rows. They are copy-on-write trees, so
    /// sharing them would make the restore copy tree nodes for nearly every further row.
    pub fn for_view(&self) -> BackupTables {
        let staged = self
            .staged
            .as_ref()
            .map(|staged| Arc::new(staged.for_view()));
        BackupTables {
            history: self.history.clone(),
            staged,
        }
    }

    /// Recreates an unfinished restore from a Raft snapshot. Its rows follow through `load_row`.
    pub fn load_progress(&mut self, progress: RestoreProgress) {
        self.staged = Some(Arc::new(StagedRestore {
            progress,
            ..StagedRestore::default()
        }));
    }

    pub fn load_row(&mut self, row: Row) {
        if let Some(staged) = &mut self.staged {
            // This server is loading a Raft snapshot that was taken while a backup was being
            // restored, and `row` is one of the backup's rows. Loading the row cannot fail, because
            // it already succeeded when the row first arrived from the backup.
            let _ = Arc::make_mut(staged).load(row);
        }
    }

    /// Removes and returns the restore that is in progress, if it has this id.
    pub(super) fn take(&mut self, id: u64) -> Option<StagedRestore> {
        self.staged
            .take_if(|staged| staged.progress.id == id)
            .map(Arc::unwrap_or_clone)
    }
}

/// What a cluster remembers of backups and restores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub(crate) struct BackupHistory {
    pub schedule: Option<Arc<Schedule>>,
    /// The id of the last restore that completed. If a command of that restore is sent again, it
    /// succeeds without an effect.
    pub finished: Option<u64>,
    /// The index of the last full restore. No query is answered with a lower index.
    pub restored: Index,
}

/// The status of scheduled backups. Points in time are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Schedule {
    pub interval_ms: u64,
    /// When the last successful backup started. If no backup has succeeded yet, this is when the
    /// first attempt started.
    pub since_ms: u64,
    /// The server that made the last successful backup, and the name of that backup.
    pub last: Option<(String, String)>,
    /// The error message of the latest attempt to make a scheduled backup. Empty if that attempt
    /// succeeded.
    pub error: String,
}

impl Schedule {
    /// True if the next backup is due. A clock that was set far back does not delay the backup.
    pub fn is_due(&self, now_ms: u64, interval_ms: u64) -> bool {
        let has_never_succeeded = self.last.is_none();
        has_never_succeeded || now_ms.abs_diff(self.since_ms) >= interval_ms
    }

    /// True if the next backup is overdue by more than a whole interval.
    pub fn is_late(&self, now_ms: u64) -> bool {
        let elapsed_ms = now_ms.saturating_sub(self.since_ms);
        // Compare with twice the interval. Dividing instead of multiplying avoids an overflow.
        elapsed_ms / 2 > self.interval_ms
    }
}
