//! Backups and restores. A restore is far larger than an entry of the log, yet no reader may see
//! half of one. So its rows arrive in parts, and each server loads them into tables that nobody
//! reads. One last entry puts those tables in place.
//!
//! Invariant: each command may be repeated, so that a restore outlives a change of the leader.

mod finish;
mod rows;
mod staged;
#[cfg(test)]
mod tests;
pub mod tokens;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::rows::{BackupBytes, bytes, rows};
pub use self::rows::{INDEX_MAX, RESTORE_BYTES_MAX, ROW_BYTES_MAX, Row, RowDecoder};
pub use self::staged::RestoreProgress;
use self::staged::StagedRestore;
use crate::codec::Record;
use crate::ids::{Index, Key};
use crate::outcome::{Outcome, Refusal};
use crate::push;
use crate::store::Writer;

/// One write for a restore, which has a random `id`, or of the schedule. Variants are appended,
/// never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// The bytes of rows from an offset on. The first part cancels any other restore.
    Part { id: u64, offset: u64, bytes: Bytes },
    /// Ends a restore of so many bytes.
    Finish { id: u64, bytes: u64, scope: RestoreScope },
    /// Drops the parts of a restore.
    Cancel { id: u64 },
    /// Records how scheduled backups go; none if they are switched off.
    Schedule(Option<Arc<Schedule>>),
}

/// What a restore replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreScope {
    /// Everything, from a backup with this index.
    All(Index),
    /// The keys with a prefix.
    Keys(Key),
    /// Tokens, policies and the like, from a backup with this index.
    Acl(Index),
}

/// How scheduled backups go. Times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub interval_ms: u64,
    /// The start of the last backup that succeeded; without one, of the first attempt.
    pub since_ms: u64,
    /// The server and the name of that backup.
    pub last: Option<(String, String)>,
    /// Why the last attempt failed; empty if it did not.
    pub error: String,
}

impl Schedule {
    /// True if the next backup is due. A clock that was set back far does not delay it.
    pub fn is_due(&self, now_ms: u64, interval_ms: u64) -> bool {
        self.last.is_none() || now_ms.abs_diff(self.since_ms) >= interval_ms
    }

    /// True if a backup is due for a whole interval.
    pub fn is_late(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.since_ms) / 2 > self.interval_ms
    }
}

/// What a cluster remembers of backups and restores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupHistory {
    pub schedule: Option<Arc<Schedule>>,
    /// The id of the last restore that was finished.
    finished: Option<u64>,
    /// The index of the last restore of everything. No answer has a lower one.
    pub restored: Index,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BackupTables {
    pub history: BackupHistory,
    pub staged: Option<Arc<StagedRestore>>,
}

impl BackupTables {
    /// None until a backup command was applied: earlier versions do not know these records.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        let history = (self.history != BackupHistory::default()).then(|| self.history.clone());
        let staged = self.staged.iter().flat_map(|staged| {
            let rows = rows(&staged.tables).map(Record::StagedRow);
            std::iter::once(Record::Staged(staged.progress.clone())).chain(rows)
        });
        history.map(Record::Backup).into_iter().chain(staged)
    }

    /// These tables with only what a snapshot needs of a restore.
    pub fn for_view(&self) -> BackupTables {
        let staged = self.staged.as_ref().map(|staged| Arc::new(staged.for_view()));
        BackupTables { history: self.history.clone(), staged }
    }

    pub fn load_progress(&mut self, progress: RestoreProgress) {
        self.staged = Some(Arc::new(StagedRestore { progress, ..StagedRestore::default() }));
    }

    pub fn load_row(&mut self, row: Row) {
        if let Some(staged) = &mut self.staged {
            // It was accepted before the snapshot.
            let _ = Arc::make_mut(staged).load(row);
        }
    }

    fn take(&mut self, id: u64) -> Option<StagedRestore> {
        self.staged.take_if(|staged| staged.progress.id == id).map(Arc::unwrap_or_clone)
    }
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &BackupCommand) -> Outcome {
    match try_apply(writer, command) {
        Ok(()) => Outcome::Done,
        Err(why) => Outcome::Refused(Refusal::Restore(why)),
    }
}

fn try_apply(writer: &mut Writer<'_>, command: &BackupCommand) -> Result<(), String> {
    let backup = &mut writer.tables.backup;
    match command {
        BackupCommand::Schedule(schedule) => backup.history.schedule.clone_from(schedule),
        BackupCommand::Cancel { id } => drop(backup.take(*id)),
        BackupCommand::Part { id, .. } | BackupCommand::Finish { id, .. }
            if backup.history.finished == Some(*id) => {}
        BackupCommand::Part { id, offset, bytes } => {
            let begin = || (*offset == 0).then(|| StagedRestore::new(*id));
            let mut staged = backup.take(*id).or_else(begin).ok_or(CANCELLED)?;
            staged.add(*offset, bytes)?;
            backup.staged = Some(Arc::new(staged));
        }
        BackupCommand::Finish { id, bytes, scope } => {
            let empty = || (*bytes == 0).then(StagedRestore::default);
            let (tables, highest) =
                backup.take(*id).or_else(empty).ok_or(CANCELLED)?.end(*bytes)?;
            match scope {
                RestoreScope::All(index) | RestoreScope::Acl(index) if index.0 > INDEX_MAX => {
                    return Err(format!("its index is above {INDEX_MAX}"));
                }
                RestoreScope::All(index) => finish::all(writer, tables, highest.max(*index)),
                RestoreScope::Acl(index) => {
                    finish::only_acl(writer, tables.acl, highest.max(*index))
                }
                RestoreScope::Keys(prefix) => {
                    push::rules::allow_push(writer.tables, prefix, None)
                        .map_err(|why| why.to_string())?;
                    finish::keys(writer, &tables.kv, prefix)
                }
            }
            writer.tables.backup.history.finished = Some(*id);
        }
    }
    Ok(())
}

const CANCELLED: &str = "another restore has begun, or this one made no progress for too long";
