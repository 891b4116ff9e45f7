//! Changes one intention within the `service-intentions` entry of its destination.
//!
//! The entry has one *source* for each intention. A write identifies its intention either by the
//! name of the source or, in the older API, by an id. The `legacy_*` fields belong to that API.

use tribune_mesh_model::entry::{Entry, IntentionSource, ServiceIntentions, read_row};
use tribune_mesh_model::intention::ApiIntention;
use tribune_mesh_model::{EntryRow, EntryTables, kind};

use crate::validation::{InvalidEntry, require};
use crate::write::{IntentionWrite, WriteError};

/// Returns the destination service of the intention that has this id.
pub(crate) fn destination_of(entries: &EntryTables, id: &str) -> Option<String> {
    entries
        .list(kind::INTENTIONS)
        .into_iter()
        .find(|row| contains_intention(row, id))
        .map(|row| row.name.clone())
}

fn contains_intention(row: &EntryRow, id: &str) -> bool {
    // Searching the raw JSON first avoids decoding most entries.
    row.json.expose().contains(id)
        && read_row::<ServiceIntentions>(row)
            .sources
            .iter()
            .any(|source| source.legacy_id == id)
}

/// Returns the destination's entry after the write, or `None` if no intention is left in it.
///
/// `Put` and `Update` do the same here. The caller has already refused an `Update` with an unknown
/// id.
pub(crate) fn changed(
    entries: &EntryTables,
    write: IntentionWrite,
    destination: &str,
    sent: ApiIntention,
) -> Result<Option<Entry>, WriteError> {
    // Parsing fails if the stored entry has a field that only a newer version of Tribune knows. The
    // write is then refused, because rewriting the entry would lose that field.
    let stored = entries
        .get(kind::INTENTIONS, destination)
        .map(|row| Entry::parse(row.json.expose()))
        .transpose()?;
    let mut entry = match stored {
        Some(Entry::ServiceIntentions(entry)) => *entry,
        _ => ServiceIntentions::new(destination, Vec::new()),
    };
    let is_delete = write == IntentionWrite::Delete;
    if !is_delete {
        validate(&sent, destination)?;
    }

    let mut new = sent.into_source();
    let sources = entry.sources.to_mut();
    let position = sources.iter().position(|old| is_same_intention(old, &new));
    if let Some(position) = position {
        let old = sources.remove(position);
        inherit(&mut new, old);
    }
    if !is_delete {
        // A replacement takes the place of the old intention, and a new intention goes last.
        sources.insert(position.unwrap_or(sources.len()), new);
    }

    if entry.sources.is_empty() {
        return Ok(None);
    }
    Ok(Some(Entry::from(entry).with_defaults()))
}

/// Compares by id if `new` has one, and otherwise by the source's name and peer.
fn is_same_intention(old: &IntentionSource, new: &IntentionSource) -> bool {
    if new.legacy_id.is_empty() {
        old.name == new.name && old.peer == new.peer
    } else {
        old.legacy_id == new.legacy_id
    }
}

/// Copies the creation time from the intention that is being replaced. If the client has identified
/// the intention by its source and destination, `new` has no id. It then also gets the old id and
/// metadata, so that a tool that manages the intention by id can still find it.
fn inherit(new: &mut IntentionSource, old: IntentionSource) {
    new.legacy_create_time = old.legacy_create_time;
    if new.legacy_id.is_empty() {
        new.legacy_id = old.legacy_id;
        new.legacy_update_time = old.legacy_update_time;
        new.legacy_meta = old.legacy_meta;
    }
}

/// Validates an intention that is created or updated. The caller also validates the resulting
/// `service-intentions` entry, so a request that identifies the intention by its source and
/// destination needs few checks here.
///
/// Consul's older API identifies an intention by an id instead. It words its errors differently
/// from the validation of entries, so requests to that API get additional checks here.
fn validate(sent: &ApiIntention, destination: &str) -> Result<(), InvalidEntry> {
    let is_write_by_name = sent.id.is_empty();
    if is_write_by_name {
        require!(
            sent.meta.values().all(String::is_empty),
            "Meta must not be specified"
        );
        return Ok(());
    }
    let mut errors = Vec::new();
    if sent.source_name.is_empty() {
        errors.push("SourceName must be set".to_owned());
    }
    if sent.destination_name.is_empty() {
        errors.push("DestinationName must be set".to_owned());
    }
    if sent.action.known().is_none() {
        errors.push("Action must be set to 'allow' or 'deny'".to_owned());
    }
    InvalidEntry::unless_empty(&errors)?;
    require!(
        sent.destination_name.eq_ignore_ascii_case(destination),
        "the destination of an intention cannot change: delete it, and create another"
    );
    Ok(())
}
