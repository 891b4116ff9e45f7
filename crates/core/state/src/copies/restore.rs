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

/// Restores the replication metadata for the rows of `family`, such as all keys. Call this after
/// the rows themselves have been restored from the backup.
///
/// `saved_at` is the index at which the backup was saved. New writes are tagged with the random
/// `restore_id`, so that other datacenters can tell them from the writes that the restore has
/// undone.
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
    // A backup without epochs does not say where its writes came from. Attribute them to a new
    // epoch that no other datacenter has seen. It starts at 0, so that it contains them all.
    if line.epochs.0.is_empty() {
        // The writes in the backup need a random id that differs from `restore_id`, the id for new
        // writes. Inverting the bits gives one.
        let unknown_origin_id = !restore_id;
        line.epochs.begin(unknown_origin_id, Index(0));
    }
    let first_index_after_backup = Index(saved_at.0 + 1);
    line.epochs.begin(restore_id, first_index_after_backup);
    // Clear the list of recently changed rows, because it describes the state before the restore.
    // Other datacenters then fetch all rows again.
    line.log = ChangeLog::default();
    // The list is complete only after `floor`. `last` is this datacenter's last own write.
    line.log.floor = index;
    line.log.last = index;

    // A family is replicated in parts (scopes), such as key prefixes. `family.scope()` spans all of
    // them, so both calls concern the same rows.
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

    // Another datacenter may have missed a deletion of a token or an intention before the restore,
    // so those deletions are sent once more. This needs all servers to support it. It is skipped if
    // this datacenter replicates the rows from another one.
    let repeats_deletions = writer.tables.system.level >= LEVEL_DELETIONS
        && !writer.tables.copies.streams.contains_key(&family.scope());
    // Only ACL objects and entries repeat deletions. Each has at most one stream, for the whole
    // family, so the one lookup above is enough. Entries repeat their deleted intentions.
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

/// Call this when a cluster is recovered from the data of one server, whose last index is `last`.
/// The cluster resumes at `next`.
///
/// The lost servers may already have sent writes after `last` to other datacenters. New writes are
/// therefore tagged with the new id `epoch`, so that they are not mistaken for the lost ones.
pub(crate) fn recover(tables: &mut CopyTables, epoch: u64, last: Index, next: Index) {
    if !tables.has_begun() {
        return;
    }
    for family in RowFamily::ALL {
        let line = tables.lines.of_mut(family);
        line.epochs.begin(epoch, Index(last.0 + 1));
        // The listed changes are still true, because a recovery keeps this server's rows. Raising
        // `floor` just makes datacenters with an older position fetch all rows.
        line.log.floor = next;
        line.log.last = next;
    }
}
