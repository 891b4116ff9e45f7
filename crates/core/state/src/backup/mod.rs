//! Backups and restores. A restore is far larger than an entry of the log, yet no reader may see
//! half of one. So its rows arrive in parts, and each server loads them into tables that nobody
//! reads. One last entry puts those tables in place.
//!
//! Invariant: each command may be repeated, so that a restore outlives a change of the leader.

mod error;
mod finish;
mod rows;
mod size;
mod staged;
mod tables;
pub mod tokens;

use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use tribune_positional::DeserializePositional;

use self::error::RestoreError;
pub use self::error::{RowError, is_interruption};
pub use self::rows::{INDEX_MAX, RESTORE_BYTES_MAX, ROW_BYTES_MAX, Row, RowDecoder};
pub(crate) use self::rows::{bytes, rows};
pub(crate) use self::size::BackupBytes;
pub use self::staged::RestoreProgress;
use self::staged::StagedRestore;
pub use self::tables::Schedule;
pub(crate) use self::tables::{BackupHistory, BackupTables};
use crate::copies::{self, RowFamily};
use crate::ids::{Index, Key};
use crate::outcome::{Outcome, Refusal};
use crate::push;
use crate::store::Writer;

/// One write for a restore, which has a random `id`, or of the schedule. Variants are appended,
/// never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum BackupCommand {
    /// The bytes of rows from an offset on. The first part cancels any other restore.
    Part { id: u64, offset: u64, bytes: Bytes },
    /// Ends a restore of so many bytes.
    Finish {
        id: u64,
        bytes: u64,
        scope: RestoreScope,
    },
    /// Drops the parts of a restore.
    Cancel { id: u64 },
    /// Records how scheduled backups go; none if they are switched off.
    Schedule(Option<Arc<Schedule>>),
}

/// What a restore replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum RestoreScope {
    /// Everything, from a backup with this index.
    All(Index),
    /// The keys with a prefix.
    Keys(Key),
    /// Tokens, policies and so on, from a backup with this index.
    Acl(Index),
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &BackupCommand) -> Outcome {
    match try_apply(writer, command) {
        Ok(()) => Outcome::Done,
        Err(why) => Outcome::Refused(Refusal::Restore(why.to_string())),
    }
}

fn try_apply(writer: &mut Writer<'_>, command: &BackupCommand) -> Result<(), RestoreError> {
    let backup = &mut writer.tables.backup;
    match command {
        BackupCommand::Schedule(schedule) => backup.history.schedule.clone_from(schedule),
        BackupCommand::Cancel { id } => drop(backup.take(*id)),
        BackupCommand::Part { id, .. } | BackupCommand::Finish { id, .. }
            if backup.history.finished == Some(*id) => {}
        BackupCommand::Part { id, offset, bytes } => {
            let begin = || (*offset == 0).then(|| StagedRestore::new(*id));
            let mut staged = backup
                .take(*id)
                .or_else(begin)
                .ok_or(RestoreError::Cancelled)?;
            staged.add(*offset, bytes)?;
            backup.staged = Some(Arc::new(staged));
        }
        BackupCommand::Finish { id, bytes, scope } => {
            let empty = || (*bytes == 0).then(StagedRestore::default);
            let (tables, highest) = backup
                .take(*id)
                .or_else(empty)
                .ok_or(RestoreError::Cancelled)?
                .end(*bytes)?;
            match scope {
                RestoreScope::All(index) | RestoreScope::Acl(index) if index.0 > INDEX_MAX => {
                    return Err(RestoreError::IndexTooHigh {
                        index_max: INDEX_MAX,
                    });
                }
                RestoreScope::All(saved_at) | RestoreScope::Acl(saved_at) => {
                    let lineage = tables.copies.clone();
                    let has_tokens = finish::has_tokens(&tables.acl);
                    let highest = highest.max(*saved_at);
                    let mut families = Vec::from_iter(has_tokens.then_some(RowFamily::Access));
                    if matches!(scope, RestoreScope::All(_)) {
                        copies::forget_undone_deletions(writer);
                        finish::all(writer, tables, highest);
                        if let Some(row) = &mut writer.tables.settings.mode {
                            row.restored_backup = Some(*saved_at);
                        }
                        families.extend([RowFamily::Entries, RowFamily::Keys]);
                    } else {
                        finish::only_acl(writer, tables.acl, highest);
                    }
                    for family in families {
                        copies::restore(writer, &lineage, family, *saved_at, *id);
                    }
                }
                RestoreScope::Keys(prefix) => {
                    push::rules::allow_push(writer.tables, prefix, None)?;
                    finish::keys(writer, &tables.kv, prefix)
                }
            }
            writer.tables.backup.history.finished = Some(*id);
        }
    }
    Ok(())
}
