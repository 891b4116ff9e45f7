//! Backups and restores. A restore is far larger than a log entry, yet no reader may see half of
//! one. So its rows arrive in parts, and each server loads them into staged tables that nobody
//! reads. One last entry puts those tables in place.
//!
//! Invariant: each command may be repeated, so that a restore survives a change of leader.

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
pub use self::error::{RestoreRefusal, RowError};
pub use self::rows::{INDEX_MAX, RESTORE_BYTES_MAX, ROW_BYTES_MAX, Row, RowDecoder};
pub(crate) use self::rows::{bytes, rows};
pub(crate) use self::size::BackupBytes;
pub use self::staged::RestoreProgress;
use self::staged::StagedRestore;
pub use self::tables::Schedule;
pub(crate) use self::tables::{BackupHistory, BackupTables};
use crate::ids::{Index, Key};
use crate::outcome::{Outcome, Refusal};
use crate::push;
use crate::replication::{self, RowFamily};
use crate::store::{Tables, Writer};

/// One step of a restore, or an update of the backup schedule. A random `id` identifies each
/// restore. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum BackupCommand {
    /// One chunk of the backup that is being restored. `offset` is the position of `bytes` in the
    /// backup's data. The first chunk cancels any other restore in progress.
    Part { id: u64, offset: u64, bytes: Bytes },
    /// Completes a restore. `bytes` is the total length of its parts.
    Finish {
        id: u64,
        bytes: u64,
        scope: RestoreScope,
    },
    /// Cancels the restore `id`, and discards the backup data that has been uploaded for it so far.
    Cancel { id: u64 },
    /// Records the status of scheduled backups, or `None` if they are switched off.
    Schedule(Option<Arc<Schedule>>),
}

/// What a restore replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum RestoreScope {
    /// Restores the whole backup. The value is the index at which the backup was saved.
    All(Index),
    /// Replaces only the keys with this prefix.
    Keys(Key),
    /// Replaces only the ACL data. The value is the index at which the backup was saved. The
    /// cluster continues above that index, so that later writes count as newer than the restored
    /// data.
    Acl(Index),
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &BackupCommand) -> Outcome {
    match try_apply(writer, command) {
        Ok(()) => Outcome::Done,
        Err(error) => Outcome::Refused(Refusal::Restore(error.to_string())),
    }
}

fn try_apply(writer: &mut Writer<'_>, command: &BackupCommand) -> Result<(), RestoreError> {
    let backup = &mut writer.tables.backup;
    match command {
        BackupCommand::Schedule(schedule) => backup.history.schedule.clone_from(schedule),
        BackupCommand::Cancel { id } => {
            // Discard the backup data that has been loaded so far for this restore.
            backup.take(*id);
        }
        // A command that is repeated after its restore has finished succeeds without an effect.
        BackupCommand::Part { id, .. } | BackupCommand::Finish { id, .. }
            if backup.history.finished == Some(*id) => {}
        BackupCommand::Part { id, offset, bytes } => {
            // A backup is uploaded in parts. `take` removes the parts loaded so far from `backup`,
            // and they are stored there again only if this part loads too. So an invalid part
            // cancels the whole restore.
            let mut staged = match backup.take(*id) {
                Some(staged) => staged,
                None if *offset == 0 => StagedRestore::new(*id),
                None => return Err(RestoreError::Cancelled),
            };
            staged.add(*offset, bytes)?;
            backup.staged = Some(Arc::new(staged));
        }
        BackupCommand::Finish { id, bytes, scope } => finish_restore(writer, *id, *bytes, scope)?,
    }
    Ok(())
}

/// Checks that all parts of a restore have arrived, and puts its rows in place.
fn finish_restore(
    writer: &mut Writer<'_>,
    id: u64,
    total_bytes: u64,
    scope: &RestoreScope,
) -> Result<(), RestoreError> {
    let staged = match writer.tables.backup.take(id) {
        Some(staged) => staged,
        // A backup is uploaded in `Part` commands. An empty backup needs none, so finding no
        // uploaded data is not an error.
        None if total_bytes == 0 => StagedRestore::default(),
        None => return Err(RestoreError::Cancelled),
    };
    let (restored, highest_index) = staged.end(total_bytes)?;

    match scope {
        RestoreScope::All(saved_at) | RestoreScope::Acl(saved_at) => {
            if saved_at.0 > INDEX_MAX {
                return Err(RestoreError::IndexTooHigh {
                    index_max: INDEX_MAX,
                });
            }
            // The restore undoes writes that other datacenters may already have replicated. So
            // update the replication metadata for each kind of data that it replaces, such as keys
            // or ACL data. Otherwise those datacenters could confuse new writes with the undone
            // ones.
            let backup_copies = restored.copies.clone();
            let families = replace_tables(writer, restored, scope, highest_index.max(*saved_at));
            for family in families {
                replication::restore(writer, &backup_copies, family, *saved_at, id);
            }
        }
        RestoreScope::Keys(prefix) => {
            // Refuse the restore while a change to these keys is being rolled out to the nodes.
            let cas_index = None;
            push::rules::allow_push(writer.tables, prefix, cas_index)?;
            finish::keys(writer, &restored.kv, prefix);
        }
    }
    writer.tables.backup.history.finished = Some(id);
    Ok(())
}

/// Puts the tables from a backup into use: all of them for `RestoreScope::All`, and only the ACL
/// tables for `RestoreScope::Acl`. A restore of a key prefix does not use this function.
///
/// Returns the kinds of data that were replaced, so that replication between datacenters can be
/// told.
fn replace_tables(
    writer: &mut Writer<'_>,
    staged: Tables,
    scope: &RestoreScope,
    highest_index: Index,
) -> Vec<RowFamily> {
    let mut families = Vec::new();
    // A backup without tokens leaves the ACL tables as they are.
    if finish::has_tokens(&staged.acl) {
        families.push(RowFamily::Access);
    }

    if let RestoreScope::All(saved_at) = scope {
        // This datacenter keeps a list of recently deleted intentions. After a restore, it sends
        // those deletions to the other datacenters again, in case they missed one. An intention
        // that was deleted and then recreated must not be deleted again, so take it off the list
        // first.
        replication::forget_undone_deletions(writer);
        finish::all(writer, staged, highest_index);
        if let Some(mode) = &mut writer.tables.settings.mode {
            mode.restored_backup = Some(*saved_at);
        }
        families.extend([RowFamily::Entries, RowFamily::Keys]);
    } else {
        finish::only_acl(writer, staged.acl, highest_index);
    }
    families
}
