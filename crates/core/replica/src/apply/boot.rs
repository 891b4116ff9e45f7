//! Writes snapshots, and creates a replica from the disk. The state lives in memory, and rebuilding
//! it from the first entry would take ever longer. So a server starts from a snapshot, and needs
//! only the entries after it.
//!
//! The `server` crate and the simulator share this code, so that both restart a server in the same
//! way. The caller opens the log.

use std::time::Duration;

use tribune_state::{Restore, RestoreError, View};
use tribune_storage::{
    Disk, RecoveredLog, SnapshotError, SnapshotMeta, SnapshotReader, snapshot_file,
};

use super::upgrade::upgrade;
use crate::config::ReplicaConfig;
use crate::consensus::members::Members;
use crate::effect::SnapshotOrder;
use crate::fatal::Fatal;
use crate::input::{Input, RestoredState};
use crate::replica::Replica;

/// Why a replica cannot start from the recovered data.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    #[error("the snapshot cannot be read: {0}")]
    Snapshot(#[from] SnapshotError),
    /// The content of a snapshot cannot be loaded.
    #[error("the snapshot cannot be loaded: {0}")]
    Restore(#[from] RestoreError),
    /// The member list in the snapshot's metadata cannot be decoded. This is taken to mean that a
    /// newer version of Tribune wrote the snapshot.
    #[error("the snapshot has a newer format: run the later version that wrote it")]
    Members,
    /// The server with this Raft id is not a member of the cluster in the log.
    #[error(
        "the log belongs to another server, or this server ({0:x}) was removed from the cluster: \
         to add it again, start it with an empty data directory"
    )]
    OtherServer(u64),
    /// The snapshot and the log were read from disk, but `Replica` cannot start from them.
    #[error(transparent)]
    Replica(#[from] Fatal),
}

/// The size of the chunks of a snapshot file.
const SNAPSHOT_CHUNK_BYTES: usize = 64 << 10;

/// The vote that Raft stores while this server has not voted in the current term.
const NO_VOTE: u64 = 0;

/// Creates a replica from the recovered log.
///
/// # Errors
/// Fails if the snapshot cannot be read or loaded, the log belongs to another server, or the
/// replica rejects the recovered data.
pub fn boot(
    disk: &dyn Disk,
    recovered: RecoveredLog,
    config: ReplicaConfig,
    now: Duration,
) -> Result<Replica, BootError> {
    let voted_for = recovered.hard_state.vote;
    let voted_outside_initial_voters =
        voted_for != NO_VOTE && voted_for != config.id && !config.voters.contains(&voted_for);
    let has_snapshot = recovered.snapshot.is_some();
    let restored = match recovered.snapshot {
        Some((meta, reader)) => {
            let restored = load_snapshot(disk, &meta, reader)?;
            if !restored.members.contains(config.id) {
                return Err(BootError::OtherServer(config.id));
            }
            restored
        }
        // Without a snapshot, we cannot check that this server is a member of the cluster that
        // wrote the log. But if the stored Raft vote is neither for this server nor for one of the
        // configured voters, the log must belong to another server.
        None if voted_outside_initial_voters => {
            return Err(BootError::OtherServer(config.id));
        }
        None => RestoredState::default(),
    };
    let hard_state = recovered.hard_state;
    let mut entries = recovered.entries;
    // Convert the entries that an earlier version has written in an older format.
    let snapshot_format = has_snapshot.then_some(restored.format);
    upgrade(snapshot_format, &mut entries)?;
    Ok(Replica::new(config, now, restored, hard_state, entries)?)
}

/// Tries to find the Raft id of the server that wrote this log, for example because the file with
/// the server's identity was lost. The result is reliable only if the log comes from a cluster with
/// a single server.
///
/// If the log has a snapshot, this returns the only member that the snapshot lists, or `None` if
/// there are several. Without a snapshot, this returns the server that the writer last voted for,
/// since a lone server votes for itself.
pub fn writer(recovered: &RecoveredLog) -> Option<u64> {
    match &recovered.snapshot {
        Some((meta, _)) => {
            let (_format, members) = Members::decode(&meta.extra)?;
            members.only()
        }
        None if recovered.hard_state.vote == NO_VOTE => None,
        // The only member of a cluster always votes for itself.
        None => Some(recovered.hard_state.vote),
    }
}

/// Writes a snapshot, and returns an `Input` that reports the outcome to the replica:
///
/// - `Ok((SnapshotSaved, None))`: the snapshot is written.
/// - `Ok((SnapshotFailed, Some(error)))`: the write failed, but can be retried.
///
/// It is safe to call this while the log is being written, and `disk` need not be the handle that
/// the log uses.
///
/// # Errors
/// Fails only if earlier writes may have been lost. The process must then stop.
pub fn write_snapshot(
    disk: &mut dyn Disk,
    order: &SnapshotOrder,
) -> Result<(Input, Option<SnapshotError>), SnapshotError> {
    let index = order.index;
    let meta = SnapshotMeta {
        index,
        term: order.term,
        extra: order.members.encode(),
    };
    match snapshot_file::write(disk, &meta, chunks(&order.view)) {
        Ok(bytes) => Ok((Input::SnapshotSaved { index, bytes }, None)),
        Err(error) if error.is_fatal() => Err(error),
        Err(error) => {
            let is_disk_full = error.is_disk_full();
            Ok((Input::SnapshotFailed { is_disk_full }, Some(error)))
        }
    }
}

/// Loads a snapshot chunk by chunk, so that the whole file never has to be in memory alongside the
/// state that is built from it.
///
/// # Errors
/// Fails if the snapshot cannot be read or loaded.
pub fn load_snapshot(
    disk: &dyn Disk,
    meta: &SnapshotMeta,
    mut reader: SnapshotReader,
) -> Result<RestoredState, BootError> {
    let (format, members) = Members::decode(&meta.extra).ok_or(BootError::Members)?;
    let snapshot_bytes = reader.file_bytes();
    let mut restore = Restore::new(format);
    while let Some(chunk) = reader.next_chunk(disk)? {
        restore.load(&chunk)?;
    }
    let store = restore.finish()?;
    Ok(RestoredState {
        store,
        term: meta.term,
        members,
        snapshot_bytes,
        format,
    })
}

/// Serializes the state for a snapshot file, in chunks of about `SNAPSHOT_CHUNK_BYTES`.
fn chunks(view: &View) -> impl Iterator<Item = Vec<u8>> {
    let mut records = view.records();
    std::iter::from_fn(move || {
        // Leave some spare capacity, because the last record overshoots the chunk size.
        let mut chunk = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES + SNAPSHOT_CHUNK_BYTES / 8);
        for record in records.by_ref() {
            record.put(&mut chunk);
            if chunk.len() >= SNAPSHOT_CHUNK_BYTES {
                break;
            }
        }
        (!chunk.is_empty()).then_some(chunk)
    })
}
