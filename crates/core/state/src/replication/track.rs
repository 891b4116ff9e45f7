//! Records which rows each log entry has changed, for replication between datacenters.
//!
//! If this datacenter owns a row, the change goes into the *change log*, which other datacenters
//! fetch. If the row is replicated from another datacenter, then its *stream* (the replication of
//! one set of rows) no longer matches its source, and must compare all rows again.
//!
//! "Copied" and "replicated" mean the same. `versions` holds the write that each copied row came
//! from. `lines` holds a change log and the *epochs* (ids for stretches of the Raft log) for each
//! kind of row.

use std::sync::Arc;

use super::{CopyCommand, CopyTables, RowFamily, RowId, find_row};
use crate::acl::{AclCommand, AclKind};
use crate::history::{HistoryCommand, KeyOrPrefix};
use crate::level::LEVEL_COPIES;
use crate::store::Writer;
use crate::{Command, Event, Index, Outcome};

/// An operator can purge a key or prefix, which erases its old values from the KV history. This
/// many purges are remembered, so that the datacenters that replicate the keys can repeat them. A
/// datacenter that is disconnected during more purges than this misses the oldest.
const PURGES_MAX: usize = 1024;

/// Updates the bookkeeping for replication between datacenters with the changes that `command` has
/// made. Call this after applying each log entry.
pub(crate) fn track(writer: &mut Writer<'_>, command: &Command, outcome: &Outcome) {
    if !writer.tables.copies.has_begun() {
        begin_tracking(writer);
        return;
    }

    if let (Command::History(HistoryCommand::Purge(target)), Outcome::Written { .. }) =
        (command, outcome)
    {
        add_purge(
            Arc::make_mut(&mut writer.tables.copies),
            target,
            writer.index,
        );
    }
    if matches!(command, Command::History(command) if command.forgets_values()) {
        Arc::make_mut(&mut writer.tables.copies).erased_at = writer.index;
    }

    // Every datacenter removes expired tokens by itself. So the removal of an expired token is not
    // replicated to other datacenters, and the token is not added to the list of revoked tokens.
    let removes_expired = matches!(command, Command::Acl(AclCommand::RemoveExpired));
    let is_local_change = match command {
        // A `Command::Copies` normally stores rows that were replicated from another datacenter, so
        // it is not a local change. The exception is `Adopt`, with which this datacenter accepts
        // changes that were made in a secondary datacenter. Those count as this datacenter's own
        // writes, and must be replicated to the others.
        Command::Copies(command) => matches!(**command, CopyCommand::Adopt { .. }),
        _ => !removes_expired,
    };
    for id in take_changed_rows(writer, command) {
        let is_gone = find_row(writer.tables, &id).is_none();
        let tables = Arc::make_mut(&mut writer.tables.copies);
        if is_gone {
            forget_deleted_row(tables, &id);
        }
        if !removes_expired {
            let deleted_at = is_gone.then_some(writer.index);
            note_revocation(tables, &id, deleted_at);
        }
        if is_local_change {
            let wakes_copies = log_change(tables, id, writer.index);
            if wakes_copies {
                writer.events.push(Event::Copies);
            }
        }
    }
}

/// Removes the replication metadata of a row that has just been deleted, whether locally or by
/// replication.
fn forget_deleted_row(tables: &mut CopyTables, id: &RowId) {
    tables.versions.remove(id);
    // A conflict may still say that the row exists here but not in the source datacenter. The
    // deletion has resolved that conflict.
    if tables.is_only_here(id) {
        tables.conflicts.remove(id);
    }
}

/// Starts to track writes, so that other datacenters can replicate from this one. Does nothing
/// until all servers support that.
///
/// Other datacenters identify a write by its index and by the id of its stretch of the log (its
/// epoch). So this creates a first epoch for all writes so far. It also starts the lists of changed
/// rows.
fn begin_tracking(writer: &mut Writer<'_>) {
    let system = &writer.tables.system;
    if system.level < LEVEL_COPIES || system.cluster_id.is_nil() {
        return;
    }
    // The first stretch of the log (epoch) needs a random id, and every server must pick the same
    // one. So take it from the cluster id, which is random and already replicated.
    let (_, epoch) = system.cluster_id.as_u64_pair();
    for family in RowFamily::ALL {
        let line = Arc::make_mut(&mut writer.tables.copies)
            .lines
            .of_mut(family);
        line.epochs.begin(epoch, Index(0));
        line.log.floor = writer.index;
        line.log.last = writer.index;
    }
    writer.events.push(Event::Copies);
}

/// Returns the rows that `command` has changed and that matter for replication: global ACL objects,
/// configuration entries, and keys that are or were replicated from another datacenter.
///
/// This empties `writer.global_rows`, where the ACL code collects its changes.
fn take_changed_rows(writer: &mut Writer<'_>, command: &Command) -> Vec<RowId> {
    let mut ids = std::mem::take(&mut writer.global_rows);
    if matches!(command, Command::Entries(_) | Command::Copies(_)) {
        for event in writer.events.iter() {
            if let Event::ConfigEntry(key) = event {
                ids.push(RowId::Entry((**key).clone()));
            }
        }
    }

    let copies = &writer.tables.copies;
    if copies.streams.is_empty() && copies.versions.is_empty() {
        return ids;
    }
    for (before, after) in writer.keys.iter() {
        let Some(row) = before.as_ref().or(after.as_ref()) else {
            continue;
        };
        let id = RowId::Key(row.key_owned());
        let is_replicated = copies.streams.keys().any(|scope| scope.has(&id));
        if is_replicated || copies.versions.contains_key(&id) {
            ids.push(id);
        }
    }
    ids
}

/// Remembers that a token was deleted, so that replication cannot bring it back. Forgets that if
/// the token exists again, in which case `deleted_at` is `None`.
fn note_revocation(tables: &mut CopyTables, id: &RowId, deleted_at: Option<Index>) {
    match (id, deleted_at) {
        (RowId::Acl(AclKind::Token, _), Some(index)) => {
            tables.revoked.add(id.clone(), index);
        }
        // A token that exists again must not stay in the list of revoked tokens. For a row that is
        // not a token, this does nothing.
        _ => tables.revoked.remove(id),
    }
}

/// Records a local change of a row for replication. Call `note_revocation` first, because this
/// function checks whether the row is on the list of revoked tokens.
///
/// Returns true if the caller must wake the datacenters that replicate from this one. One wake-up
/// covers a whole Raft entry, so only the entry's first ACL object and first configuration entry
/// return true. A KV key returns false, because writing it already wakes the queries that replicate
/// it.
fn log_change(tables: &mut CopyTables, id: RowId, index: Index) -> bool {
    let stream = tables.streams.iter_mut().find(|(scope, _)| scope.has(&id));
    let is_copied = stream.is_some();
    if let Some((_, stream)) = stream {
        // This row is replicated from another datacenter, but has been changed locally. Fetching
        // only that datacenter's recent changes would not reveal the difference, so make
        // replication fetch and compare all rows again.
        stream.lose_cursor(index);
    }

    let family = id.family();
    if family == RowFamily::Keys {
        return false;
    }
    let is_revocation = tables.was_revoked(&id);
    let log = &mut tables.lines.of_mut(family).log;
    // The caller wakes the replicating datacenters only once for each Raft entry, at its first
    // changed row. Both branches below store the entry's `index`, in `log.floor` or in `log.last`.
    // If neither field has that value yet, this row is the first.
    let is_first_of_entry = log.last.max(log.floor) != index;
    if is_copied && !is_revocation {
        // The change log normally lists only rows that this datacenter owns, but a third datacenter
        // that replicates from us must still see this change. Raising `floor` marks the log as
        // incomplete up to here, which makes that datacenter fetch all rows.
        log.floor = index;
    } else {
        // Add the row to the list of changes that other datacenters fetch from us. This includes a
        // deleted token that we merely replicate, because a datacenter that missed the deletion
        // would keep accepting the token.
        log.add(id, index);
    }
    is_first_of_entry
}

/// Records that an operator has erased the old values of the key or prefix `target` from the KV
/// history. Datacenters that replicate those keys read this record, and erase their old values too.
/// If there are more than `PURGES_MAX` records, the oldest is dropped.
fn add_purge(tables: &mut CopyTables, target: &KeyOrPrefix, index: Index) {
    tables.purges.insert(target.clone(), index);
    if tables.purges.len() > PURGES_MAX
        && let Some((oldest, _)) = tables.purges.iter().min_by_key(|(_, index)| **index)
    {
        tables.purges.remove(&oldest.clone());
    }
}
