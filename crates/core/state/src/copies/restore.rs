//! Updates the bookkeeping of replication between datacenters after a restore or a recovery.
//!
//! Both can undo writes that other datacenters have already seen. So each begins a new epoch: a
//! stretch of the log with a random id, which tells new writes apart from the undone ones.
//!
//! For each family of rows, such as keys, `lines` holds this datacenter's own epochs and recent
//! changes. `learned` says which writes of other datacenters it has seen, `versions` which write
//! each replicated row came from, and `streams` how far each replication has got.

use std::sync::Arc;

use super::change_log::ChangeLog;
use super::{CopyTables, RowFamily, find_row, intentions, logins};
use crate::level::LEVEL_DELETIONS;
use crate::store::Writer;
use crate::{Event, Index};

/// Call this after a restore has replaced the rows of `family`, such as all keys. It loads the
/// backup's record of which writes to those rows the datacenter had made or replicated.
///
/// The backup was saved at the index `saved_at`. Later writes are tagged with the random
/// `restore_id`, so that other datacenters can tell them from writes that the restore has undone.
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
    // The backup does not record where its writes came from, so attribute them to a new id that no
    // other datacenter has seen.
    if line.epochs.0.is_empty() {
        // Inverting the bits gives a second random id, which differs from `restore_id`.
        let unknown_origin_id = !restore_id;
        line.epochs.begin(unknown_origin_id, Index(0));
    }
    let first_index_after_backup = Index(saved_at.0 + 1);
    line.epochs.begin(restore_id, first_index_after_backup);
    // The list of recently changed rows starts afresh at the restore.
    line.log = ChangeLog::default();
    line.log.floor = index;
    line.log.last = index;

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
        logins::keep_issuers(writer, &versions_before);
    }

    // Deletions from before the restore are announced to other datacenters again. This is done only
    // if all servers support it, and if this datacenter does not itself replicate the rows from
    // another one.
    let repeats_deletions = writer.tables.system.level >= LEVEL_DELETIONS
        && !writer.tables.copies.streams.contains_key(&family.scope());
    match family {
        RowFamily::Access if repeats_deletions => repeat_revocations(writer),
        RowFamily::Entries => intentions::restore(writer, repeats_deletions),
        RowFamily::Access | RowFamily::Keys => {}
    }
    writer.events.push(Event::Copies);
}

/// After a restore, announces the deletion of each revoked token to the secondary datacenters
/// again, unless the backup contained that token. A secondary that has missed the revocation would
/// otherwise conclude that the restore has lost the token by accident.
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
/// The cluster resumes at `next`. Writes after `last` are tagged with the new id `epoch`.
///
/// The lost servers may have sent later writes to other datacenters. The new id tells those apart
/// from new writes that reuse their indexes.
pub(crate) fn recover(tables: &mut CopyTables, epoch: u64, last: Index, next: Index) {
    if !tables.has_begun() {
        return;
    }
    for family in RowFamily::ALL {
        let line = tables.lines.of_mut(family);
        line.epochs.begin(epoch, Index(last.0 + 1));
        line.log.floor = next;
        line.log.last = next;
    }
}
