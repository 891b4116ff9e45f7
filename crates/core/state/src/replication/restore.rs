//! Updates the bookkeeping of replication between datacenters after a restore or a recovery.
//!
//! Both can undo writes that other datacenters have already seen. So each begins a new epoch: a
//! stretch of the log with a random id, which tells new writes apart from the undone ones.
//!
//! For each family of rows, such as keys, `lines` holds this datacenter's own epochs and recent
//! changes. `learned` says which writes of other datacenters it has seen, `versions` which write
//! each replicated row came from, and `streams` how far each replication has got.
//! Invariant: epochs, `learned` and `versions` describe the rows, so they come from the backup too.
//! Conflicts and the progress of streams describe the replaced rows, so they are discarded.

use std::sync::Arc;

use super::change_log::ChangeLog;
use super::{CopyTables, RowFamily, find_row, intentions, logins};
use crate::level::LEVEL_DELETIONS;
use crate::store::Writer;
use crate::{Event, Index};

/// Restores the metadata for replication between datacenters, for one kind of data (`family`), such
/// as KV keys. Call this after the data itself has been restored from the backup.
///
/// `saved_at` is the index at which the backup was saved. The restore has undone the writes after
/// that index, but other datacenters may already have replicated them. So all writes from here on
/// are tagged with the random id `restore_id`, which keeps those datacenters from confusing them
/// with the undone writes.
pub(crate) fn restore(
    writer: &mut Writer<'_>,
    backup: &CopyTables,
    family: RowFamily,
    saved_at: Index,
    restore_id: u64,
) {
    if !writer.tables.copies.has_begun() {
        return;
    }
    let tables = Arc::make_mut(&mut writer.tables.copies);
    let index = writer.index;

    let line = tables.lines.of_mut(family);
    line.epochs = backup.lines.of(family).epochs.clone();
    if line.epochs.0.is_empty() {
        // Other datacenters identify a write by its index and by the random id of the log range
        // that contains it. The backup has no such ids, so make one up for all its writes. It must
        // differ from `restore_id`, which identifies the writes after the restore. Inverting the
        // bits of `restore_id` guarantees that.
        let unknown_origin_id = !restore_id;
        line.epochs.begin(unknown_origin_id, Index(0));
    }
    // The writes from here on form a new epoch, a stretch of the log with the id `restore_id`.
    // Start it right after the backup's last index. If it started at the restore, the backup's last
    // epoch would cover the indexes of the undone writes, and we would claim to still have them.
    let first_index_after_backup = Index(saved_at.0 + 1);
    line.epochs.begin(restore_id, first_index_after_backup);
    // The list of recently changed rows describes the state before the restore. Start an empty one
    // that is complete only from the restore on (`floor`), so that other datacenters fetch all rows
    // again. The restore may have changed any row, so it is also our latest write (`last`).
    line.log = ChangeLog::default();
    line.log.floor = index;
    line.log.last = index;

    // `learned` records which writes of other datacenters are reflected in our rows. The restore
    // has replaced all rows of one kind (`family`), such as the ACL objects. So replace the records
    // for that kind with those from the backup, and keep the records for the other kinds.
    tables.learned.forget(family);
    tables
        .learned
        .merge(&backup.learned.within(&family.scope()));
    let versions_before = tables.versions.clone();
    let versions_of_other_families = versions_before
        .iter()
        .filter(|(id, _)| id.family() != family);
    let restored_versions = backup
        .versions
        .iter()
        .filter(|(id, _)| id.family() == family);
    tables.versions = versions_of_other_families
        .chain(restored_versions)
        .map(|(id, version)| (id.clone(), *version))
        .collect();

    tables.forget_conflicts(&family.scope());
    for (scope, stream) in tables.streams.iter_mut() {
        if scope.family() == family {
            stream.lose_cursor(index);
        }
    }
    if family == RowFamily::Access {
        // The restore has just replaced our record of which datacenter issued each token, but the
        // backup may lack that information. It is needed because deleting an auth method revokes
        // only the tokens that this datacenter has issued. So fill in missing issuers from the
        // state before the restore.
        logins::keep_issuers(writer, &versions_before);
    }

    // Other datacenters learn of deleted tokens and intentions from our lists of recent changes,
    // which a restore resets. A datacenter that had not yet replicated a deletion would never learn
    // of it. So the deletions that we remember from before the restore are announced again.
    //
    // Only the datacenter that owns the data does this. If `streams` has an entry for the data, we
    // merely replicate it from elsewhere. Log formats older than `LEVEL_DELETIONS` do not have this
    // step.
    let repeats_deletions = writer.tables.system.level >= LEVEL_DELETIONS
        && !writer.tables.copies.streams.contains_key(&family.scope());
    // If `repeats_deletions` is set, announce the recently deleted tokens and intentions to other
    // datacenters again. A datacenter that missed such a deletion could keep granting access.
    // Intentions are stored in configuration entries.
    match family {
        RowFamily::Access if repeats_deletions => repeat_revocations(writer),
        RowFamily::Entries => intentions::restore(writer, repeats_deletions),
        RowFamily::Access | RowFamily::Keys => {}
    }
    writer.events.push(Event::Copies);
}

/// A restore empties the list of recent changes from which secondary datacenters learn of revoked
/// tokens. A secondary that had not yet fetched a revocation would keep the token. So this adds
/// each revoked token to the list again, unless the backup has brought that token back.
fn repeat_revocations(writer: &mut Writer<'_>) {
    let copies = &writer.tables.copies;
    let still_revoked: Vec<_> = copies
        .revoked()
        .filter(|id| find_row(writer.tables, id).is_none())
        .cloned()
        .collect();
    let log = &mut Arc::make_mut(&mut writer.tables.copies)
        .lines
        .of_mut(RowFamily::Access)
        .log;
    for id in still_revoked {
        log.add(id, writer.index);
    }
}

/// Call this when a cluster is recovered from the data of one surviving server. `last` is the last
/// index in that server's log, and the cluster resumes at the index `next`.
///
/// The other servers may have had writes after `last`, which the recovery loses. Other datacenters
/// may already have replicated those writes. So all new writes are tagged with `epoch`, a new
/// random id, which keeps those datacenters from confusing them with the lost writes.
pub(crate) fn recover(tables: &mut CopyTables, epoch: u64, last: Index, next: Index) {
    if !tables.has_begun() {
        return;
    }
    for family in RowFamily::ALL {
        let line = tables.lines.of_mut(family);
        line.epochs.begin(epoch, Index(last.0 + 1));
        // The cluster has been recovered from this server's data, and may have lost writes that
        // other datacenters have already replicated. Those datacenters must fetch all rows again. A
        // datacenter does that if it has not yet reached the index `floor`, so raise `floor` to
        // `next`, the first index after the recovery. Also report the recovery as our latest write
        // (`last`).
        line.log.floor = next;
        line.log.last = next;
    }
}
