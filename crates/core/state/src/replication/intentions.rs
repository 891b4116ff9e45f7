//! Records the individual intentions that were deleted recently. One configuration entry holds all
//! intentions of a destination. When two datacenters have both changed that entry, its versions
//! cannot tell whether one side has deleted an intention or the other has added it.
//!
//! The record is `deleted_intentions` in `tables.copies`, the tables that track replication between
//! datacenters.

use std::sync::Arc;

use serde_json::Value;
use tribune_ordering::Order;
use tribune_sorted::SortedSet;

use super::rows::{Deletion, IntentionId};
use super::{CopyScope, RowFamily};
use crate::config_entry::{self, EntryCommand, EntryKey, EntryRow, kind};
use crate::store::Writer;
use crate::{Event, Outcome};

/// How many deleted intentions are remembered, so that two datacenters that have both changed the
/// intentions of a service can merge their changes. A deletion that has been forgotten is not
/// merged, and is only reported to the operator as a difference.
const DELETIONS_MAX: usize = 1024;

/// Applies a write of configuration entries, and adds the intentions that it removes to
/// `deleted_intentions`, which replication needs to merge conflicting entries. `is_own` is false if
/// the write was replicated from another datacenter.
pub(crate) fn write_entries(
    writer: &mut Writer<'_>,
    command: &EntryCommand,
    is_own: bool,
) -> Outcome {
    let tracks_replication = writer.tables.copies.has_begun();
    if !tracks_replication {
        return config_entry::apply(writer, command);
    }

    let keys: Vec<_> = command
        .put
        .iter()
        .map(EntryRow::key)
        .chain(command.delete.iter().cloned())
        .filter(|key| key.kind == kind::INTENTIONS)
        .collect();
    let before = intentions_in(writer, &keys);
    let outcome = config_entry::apply(writer, command);
    let after = intentions_in(writer, &keys);
    for id in &before {
        if !after.contains(id) {
            note_deletion(writer, id, is_own);
        }
    }
    outcome
}

/// A client has asked to delete an intention that this datacenter does not have. A restore may have
/// removed the intention while secondary datacenters still have it. This function records the
/// deletion anyway, so that the secondaries delete the intention too.
///
/// Does nothing and returns false if the intention exists. The same holds if this datacenter is
/// itself a secondary, because only the owner of the intentions announces deletions.
pub(super) fn delete_absent(writer: &mut Writer<'_>, id: &IntentionId) -> bool {
    if is_present(writer, id) || replicates_entries(writer) {
        return false;
    }
    let is_own = true;
    note_deletion(writer, id, is_own);

    // No configuration entry has changed, so secondary datacenters learn of this deletion only when
    // they fetch all entries. They do that if their last fetch was before `floor`, so raise it to
    // the current index.
    let copies = Arc::make_mut(&mut writer.tables.copies);
    let recent_changes = &mut copies.lines.of_mut(RowFamily::Entries).log;
    recent_changes.floor = writer.index;
    // The deletion also counts as the latest change to configuration entries, whose index is
    // reported to the datacenters that replicate them.
    recent_changes.last = writer.index;
    writer.events.push(Event::Copies);
    true
}

/// Takes each intention that has been created again off the list of recently deleted intentions.
/// Call this before restoring a backup.
///
/// A restore announces the deletions on that list again, in case a secondary datacenter has missed
/// one. It must not repeat a deletion that a client has since reversed, or the secondaries would
/// lose an intention that is still wanted. This cannot be checked after the restore, because the
/// backup may be older than the recreated intention.
pub(crate) fn forget_undone_deletions(writer: &mut Writer<'_>) {
    for id in listed_but_present(writer) {
        Arc::make_mut(&mut writer.tables.copies)
            .deleted_intentions
            .remove(&id);
    }
}

/// Clears the list of recently deleted intentions after a backup has been restored, because the log
/// indexes in that list refer to the state before the restore.
///
/// A secondary datacenter that has missed one of those deletions would keep the intention. So a
/// primary datacenter passes true for `repeats_deletions`. Each intention is then listed again as
/// deleted at the current index, unless the backup has brought it back.
pub(super) fn restore(writer: &mut Writer<'_>, repeats_deletions: bool) {
    let in_backup = listed_but_present(writer);
    let deleted = std::mem::take(&mut Arc::make_mut(&mut writer.tables.copies).deleted_intentions);
    if !repeats_deletions {
        return;
    }
    for id in deleted.keys() {
        if !in_backup.contains(id) {
            let is_own = true;
            note_deletion(writer, id, is_own);
        }
    }
}

/// Returns the intentions that are on the list of recently deleted intentions, but exist in the
/// current configuration entries. Either a client has created them again, or a restore has brought
/// them back.
fn listed_but_present(writer: &Writer<'_>) -> SortedSet<IntentionId> {
    let deleted = &writer.tables.copies.deleted_intentions;
    let mut keys: Vec<_> = deleted.keys().map(|id| id.entry.clone()).collect();
    keys.order();
    keys.dedup();
    let mut present = intentions_in(writer, &keys);
    present.retain(|id| deleted.contains_key(id));
    present
}

/// Records a deletion, and forgets the oldest one if there are too many. `is_own` is true if the
/// deletion was made in this datacenter.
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

/// True if this datacenter replicates its configuration entries from another one.
fn replicates_entries(writer: &Writer<'_>) -> bool {
    let streams = &writer.tables.copies.streams;
    streams.contains_key(&CopyScope::Entries)
}

fn is_present(writer: &Writer<'_>, id: &IntentionId) -> bool {
    intentions_in(writer, std::slice::from_ref(&id.entry)).contains(id)
}

/// Returns all intentions in the given configuration entries, each identified by kind and name.
fn intentions_in(writer: &Writer<'_>, keys: &[EntryKey]) -> SortedSet<IntentionId> {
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
