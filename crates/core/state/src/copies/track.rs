//! Notes what each entry has changed: for the copies if this datacenter owns the rows, and for the
//! stream if it does not.

use std::sync::Arc;

use super::{CopyCommand, CopyTables, RowFamily, RowId, find_row};
use crate::acl::{AclCommand, AclKind};
use crate::history::{HistoryCommand, KeyOrPrefix};
use crate::level::LEVEL_COPIES;
use crate::store::Writer;
use crate::{Command, Event, Index, Outcome};

/// A copy that was cut off during more purges misses the oldest.
const PURGES_MAX: usize = 1024;

/// To be called after each entry.
pub(crate) fn track(writer: &mut Writer<'_>, command: &Command, outcome: &Outcome) {
    if !writer.tables.copies.has_begun() {
        return begin(writer);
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
    // A stream keeps its own books, and each datacenter removes expired tokens by itself.
    let is_silent = match command {
        Command::Copies(command) => !matches!(**command, CopyCommand::Adopt { .. }),
        command => matches!(command, Command::Acl(AclCommand::RemoveExpired)),
    };
    for id in changed_rows(writer, command) {
        let is_gone = find_row(writer.tables, &id).is_none();
        let tables = Arc::make_mut(&mut writer.tables.copies);
        if is_gone {
            tables.versions.remove(&id);
        }
        if is_gone && tables.is_only_here(&id) {
            tables.conflicts.remove(&id);
        }
        if !matches!(command, Command::Acl(AclCommand::RemoveExpired)) {
            note_revocation(tables, &id, is_gone.then_some(writer.index));
        }
        if !is_silent && note(tables, id, writer.index) {
            writer.events.push(Event::Copies);
        }
    }
}

/// The first epoch holds all that was written before.
fn begin(writer: &mut Writer<'_>) {
    let system = &writer.tables.system;
    if system.level < LEVEL_COPIES || system.cluster_id.is_nil() {
        return;
    }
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

fn changed_rows(writer: &mut Writer<'_>, command: &Command) -> Vec<RowId> {
    let mut ids = std::mem::take(&mut writer.global_rows);
    if matches!(command, Command::Entries(_) | Command::Copies(_)) {
        ids.extend(writer.events.iter().filter_map(|event| match event {
            Event::ConfigEntry(key) => Some(RowId::Entry((**key).clone())),
            _ => None,
        }));
    }
    let tables = &writer.tables.copies;
    if !tables.streams.is_empty() || !tables.versions.is_empty() {
        let rows = writer
            .keys
            .iter()
            .filter_map(|(before, after)| before.as_ref().or(after.as_ref()));
        let is_of_copy = |id: &RowId| {
            tables.streams.keys().any(|scope| scope.has(id)) || tables.versions.contains_key(id)
        };
        ids.extend(
            rows.map(|row| RowId::Key(row.key_owned()))
                .filter(is_of_copy),
        );
    }
    ids
}

fn note_revocation(tables: &mut CopyTables, id: &RowId, deleted_at: Option<Index>) {
    match (id, deleted_at) {
        (RowId::Acl(AclKind::Token, _), Some(index)) => drop(tables.revoked.add(id.clone(), index)),
        _ => tables.revoked.remove(id),
    }
}

/// True if those who copy from here must wake. For keys, the events of the keys do that.
fn note(tables: &mut CopyTables, id: RowId, index: Index) -> bool {
    let stream = tables.streams.iter_mut().find(|(scope, _)| scope.has(&id));
    let is_copied = stream
        .map(|(_, stream)| stream.lose_cursor(index))
        .is_some();
    let family = id.family();
    let is_revocation = tables.was_revoked(&id);
    let log = &mut tables.lines.of_mut(family).log;
    let is_first = log.last.max(log.floor) != index;
    match family {
        RowFamily::Keys => return false,
        _ if is_copied && !is_revocation => log.floor = index,
        _ => log.add(id, index),
    }
    is_first
}

fn add_purge(tables: &mut CopyTables, target: &KeyOrPrefix, index: Index) {
    tables.purges.insert(target.clone(), index);
    if tables.purges.len() > PURGES_MAX
        && let Some((oldest, _)) = tables.purges.iter().min_by_key(|(_, index)| **index)
    {
        tables.purges.remove(&oldest.clone());
    }
}
