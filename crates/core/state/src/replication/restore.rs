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
    // The log is divided into epochs, which are ranges of indexes that each have a random id. Other
    // datacenters identify a write by its epoch and its index. Some backups list no epochs. In that
    // case, put all writes of the backup into one epoch that starts at index 0, with an id that no
    // other datacenter has seen.
    if line.epochs.0.is_empty() {
        // This range of the log holds the writes in the backup, and needs a random id. That id must
        // differ from `restore_id`, which is used below for the range after the backup. Inverting
        // the bits of `restore_id` gives such an id.
        let unknown_origin_id = !restore_id;
        line.epochs.begin(unknown_origin_id, Index(0));
    }
    let first_index_after_backup = Index(saved_at.0 + 1);
    line.epochs.begin(restore_id, first_index_after_backup);
    // Clear the list of recently changed rows, because it describes the state before the restore.
    // Other datacenters then fetch all rows again.
    line.log = ChangeLog::default();
    // `line.log` is the list of recently changed rows, and other datacenters rely on it being
    // complete after the index `floor`. The restore has just emptied the list, so set `floor` to
    // the index of the restore. The restore also counts as this datacenter's most recent write
    // (`last`).
    line.log.floor = index;
    line.log.last = index;

    // `learned` records which writes of other datacenters this one has seen. Replace its records
    // for the restored kind of data (`family`) with those from the backup. `family.scope()` selects
    // all rows of that kind, so `merge` below fills in the same part that `forget` removes.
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
        // The backup may not say which datacenter issued each login token, so keep what we knew.
        logins::keep_issuers(writer, &versions_before);
    }

    // Other datacenters learn of deleted tokens from our list of recent changes, and of deleted
    // intentions from `deleted_intentions`. A restore clears these lists. A datacenter that has not
    // yet replicated a deletion would never learn of it. So recent deletions are added to them
    // again.
    //
    // This is skipped if the cluster's log format is older than `LEVEL_DELETIONS`, or if this
    // datacenter itself replicates the restored kind of data from another one.
    let repeats_deletions = writer.tables.system.level >= LEVEL_DELETIONS
        && !writer.tables.copies.streams.contains_key(&family.scope());
    // After a restore, record the recent deletions of ACL tokens and intentions once more, so that
    // other datacenters still replicate them. Intentions are stored in configuration entries.
    // Deletions of KV keys are not recorded again, so `repeats_deletions` need not be accurate for
    // keys.
    match family {
        RowFamily::Access if repeats_deletions => repeat_revocations(writer),
        RowFamily::Entries => intentions::restore(writer, repeats_deletions),
        RowFamily::Access | RowFamily::Keys => {}
    }
    writer.events.push(Event::Copies);
}

/// After a restore, tells the secondary datacenters once more about each revoked token, unless the
/// backup has brought that token back. Otherwise, a secondary that has missed the revocation would
/// keep the token.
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
        // other datacenters already replicated. Those datacenters must fetch all rows again. The
        // new epoch forces that. For ACL objects and configuration entries, so does a position
        // below `floor`. The list of recent changes in `line.log` can stay, because no row on this
        // server has changed.
        line.log.floor = next;
        line.log.last = next;
    }
}
