//! The single intentions that were deleted lately. One entry holds all intentions of a destination,
//! so when both sides have changed it, its versions cannot tell a deleted one from a new one.

use std::sync::Arc;

use serde_json::Value;
use tribune_ordering::Order;
use tribune_sorted::SortedSet;

use super::rows::{Deletion, IntentionId};
use super::{CopyScope, RowFamily};
use crate::config_entry::{self, EntryCommand, EntryKey, EntryRow, kind};
use crate::store::Writer;
use crate::{Event, Outcome};

/// A copy that was cut off during more deletions only names the oldest as a difference.
const DELETIONS_MAX: usize = 1024;

/// Applies a write of entries, and notes the intentions that it deletes.
pub(crate) fn write_entries(
    writer: &mut Writer<'_>,
    command: &EntryCommand,
    is_own: bool,
) -> Outcome {
    let keys = command
        .put
        .iter()
        .map(EntryRow::key)
        .chain(command.delete.iter().cloned());
    let has_begun = writer.tables.copies.has_begun();
    let keys: Vec<_> = keys
        .filter(|key| has_begun && key.kind == kind::INTENTIONS)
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

/// False if this datacenter has the intention after all, or does not own the entries.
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
    // Only an answer with all rows lists the deleted intentions.
    let log = &mut Arc::make_mut(&mut writer.tables.copies)
        .lines
        .of_mut(RowFamily::Entries)
        .log;
    log.floor = writer.index;
    log.last = writer.index;
    writer.events.push(Event::Copies);
    true
}

/// Before a restore: a deletion must not be repeated if the intention was written again.
pub(crate) fn forget_undone_deletions(writer: &mut Writer<'_>) {
    for id in written_again(writer) {
        Arc::make_mut(&mut writer.tables.copies)
            .deleted_intentions
            .remove(&id);
    }
}

/// After a restore, the owner repeats the deletions that the backup agrees with. A copy that has
/// missed one would take its intention for one that the restore has lost.
pub(super) fn restore(writer: &mut Writer<'_>, repeats_deletions: bool) {
    let present = written_again(writer);
    let all = std::mem::take(&mut Arc::make_mut(&mut writer.tables.copies).deleted_intentions);
    for (id, _) in all
        .iter()
        .filter(|(id, _)| repeats_deletions && !present.contains(id))
    {
        note_deletion(writer, id, true);
    }
}

/// The deleted intentions that the entries have now.
fn written_again(writer: &Writer<'_>) -> SortedSet<IntentionId> {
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

fn intentions(writer: &Writer<'_>, keys: &[EntryKey]) -> SortedSet<IntentionId> {
    let entries = &writer.tables.connect.mesh.entries;
    let mut ids = SortedSet::new();
    for row in keys
        .iter()
        .filter_map(|key| entries.get(&key.kind, &key.name))
    {
        let fields: Value =
            serde_json::from_slice(row.json.expose().as_bytes()).unwrap_or_default();
        for source in fields
            .get("Sources")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            let text = |name| source.get(name).and_then(Value::as_str).unwrap_or_default();
            let caller = text("Name").to_owned();
            let peer = text("Peer").to_owned();
            ids.insert(IntentionId {
                entry: row.key(),
                caller,
                peer,
            });
        }
    }
    ids
}
