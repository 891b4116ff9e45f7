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
    // Other datacenters identify a write by its index and by the random id of the range of the log
    // that contains it. `epochs` lists those ranges, but some backups have no such list. In that
    // case, add one range that starts at index 0, so that it contains every write in the backup. It
    // gets an id that no other datacenter has seen.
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
    // `line.log` promises to list every row that has changed after the index `floor`. It was just
    // emptied, so set `floor` to the index of the restore. The restore also counts as this
    // datacenter's most recent write (`last`).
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

    // Another datacenter may not yet have replicated the deletion of a token or an intention. The
    // restore has cleared the list of recent changes, so that datacenter would never learn of the
    // deletion. Recent deletions are therefore announced again.
    //
    // That requires the log format `LEVEL_DELETIONS`. It is not done if this datacenter itself
    // replicates the restored kind of data from another datacenter.
    let repeats_deletions = writer.tables.system.level >= LEVEL_DELETIONS
        && !writer.tables.copies.streams.contains_key(&family.scope());
    // Deletions are announced again only for ACL tokens and for intentions, which are stored in
    // configuration entries. They are not announced again for KV keys. So it does not matter that
    // the test of `streams` above would miss the replication of a single KV prefix.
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
        // Make the datacenters that replicate from this one fetch all rows again. They do so if
        // they have not yet replicated up to the index `floor`. The list of recently changed rows
        // in `line.log` need not be cleared, because the recovery has not changed any row on this
        // server.
        line.log.floor = next;
        line.log.last = next;
    }
}
