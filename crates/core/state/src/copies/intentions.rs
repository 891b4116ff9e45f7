//! Records the individual intentions that were deleted recently. One configuration entry holds all
//! intentions of a destination. When two datacenters have both changed that entry, its versions
//! cannot tell whether one side has deleted an intention or the other has added it.

use std::sync::Arc;

use serde_json::Value;
use tribune_ordering::Order;
use tribune_sorted::SortedSet;

use super::rows::{Deletion, IntentionId};
use super::{CopyScope, RowFamily};
use crate::config_entry::{self, EntryCommand, EntryKey, EntryRow, kind};
use crate::store::Writer;
use crate::{Event, Outcome};

/// How many deleted intentions are remembered. A datacenter that was cut off during more deletions
/// only reports the oldest ones as differences.
const DELETIONS_MAX: usize = 1024;

/// Applies a write of configuration entries, and records the intentions that it deletes. `is_own`
/// is false if the write was copied from a source datacenter.
pub(crate) fn write_entries(
    writer: &mut Writer<'_>,
    command: &EntryCommand,
    is_own: bool,
) -> Outcome {
    if !writer.tables.copies.has_begun() {
        return config_entry::apply(writer, command);
    }

    let keys: Vec<_> = command
        .put
        .iter()
        .map(EntryRow::key)
        .chain(command.delete.iter().cloned())
        .filter(|key| key.kind == kind::INTENTIONS)
        .collect();
    let before = intentions(writer, &keys);
    let outcome = config_entry::apply(writer, command);
    let after = intentions(writer, &keys);
    for id in &before {
        if !after.contains(id) {
            note_deletion(writer, id, is_own);
        }
    }
    outcome
}

/// Records the deletion of an intention that this datacenter does not have, but a copy might.
/// Returns false if the intention exists after all, or if another datacenter owns the entries.
pub(super) fn delete_absent(writer: &mut Writer<'_>, id: &IntentionId) -> bool {
    if is_present(writer, id)
        || writer
            .tables
            .copies
            .streams
            .contains_key(&CopyScope::Entries)
    {
        return false;
    }
    note_deletion(writer, id, true);

    // Raising the floor makes the copies fetch all rows. Only such an answer lists the deleted
    // intentions.
    let log = &mut Arc::make_mut(&mut writer.tables.copies)
        .lines
        .of_mut(RowFamily::Entries)
        .log;
    log.floor = writer.index;
    log.last = writer.index;
    writer.events.push(Event::Copies);
    true
}

/// Forgets the deletions of intentions that have been created again, so that the restore that
/// follows does not repeat those deletions.
pub(crate) fn forget_undone_deletions(writer: &mut Writer<'_>) {
    for id in recreated_intentions(writer) {
        Arc::make_mut(&mut writer.tables.copies)
            .deleted_intentions
            .remove(&id);
    }
}

/// Resets the deleted intentions after a restore. With `repeats_deletions`, each one that the
/// backup also lacks is recorded again as a new deletion. Otherwise, a copy that has missed the
/// deletion would conclude that the restore has lost the intention.
pub(super) fn restore(writer: &mut Writer<'_>, repeats_deletions: bool) {
    let recreated = recreated_intentions(writer);
    let deleted = std::mem::take(&mut Arc::make_mut(&mut writer.tables.copies).deleted_intentions);
    if !repeats_deletions {
        return;
    }
    for id in deleted.keys() {
        if !recreated.contains(id) {
            note_deletion(writer, id, true);
        }
    }
}

/// Returns the intentions that are recorded as deleted, but exist in the present entries.
fn recreated_intentions(writer: &Writer<'_>) -> SortedSet<IntentionId> {
    let deleted = &writer.tables.copies.deleted_intentions;
    let mut keys: Vec<_> = deleted.keys().map(|id| id.entry.clone()).collect();
    keys.order();
    keys.dedup();
    let mut present = intentions(writer, &keys);
    present.retain(|id| deleted.contains_key(id));
    present
}

fn note_deletion(writer: &mut Writer<'_>, id: &IntentionId, is_own: bool) {
    let deleted = &mut Arc::make_mut(&mut writer.tables.copies).deleted_intentions;
    deleted.insert(
        id.clone(),
        Deletion {
            index: writer.index,
            is_own,
        },
    );
    if deleted.len() > DELETIONS_MAX
        && let Some((oldest, _)) = deleted.iter().min_by_key(|(_, deletion)| deletion.index)
    {
        deleted.remove(&oldest.clone());
    }
}

fn is_present(writer: &Writer<'_>, id: &IntentionId) -> bool {
    intentions(writer, std::slice::from_ref(&id.entry)).contains(id)
}

/// Returns all intentions in the configuration entries with these keys.
fn intentions(writer: &Writer<'_>, keys: &[EntryKey]) -> SortedSet<IntentionId> {
    let entries = &writer.tables.connect.mesh.entries;
    let mut ids = SortedSet::new();
    for row in keys
        .iter()
        .filter_map(|key| entries.get(&key.kind, &key.name))
    {
        let fields: Value =
            serde_json::from_slice(row.json.expose().as_bytes()).unwrap_or_default();
        let Some(sources) = fields.get("Sources").and_then(Value::as_array) else {
            continue;
        };
        for source in sources {
            let field = |name| source.get(name).and_then(Value::as_str).unwrap_or_default();
            let caller = field("Name").to_owned();
            let peer = field("Peer").to_owned();
            ids.insert(IntentionId {
                entry: row.key(),
                caller,
                peer,
            });
        }
    }
    ids
}
