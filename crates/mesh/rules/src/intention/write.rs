//! Changes one intention within the entry of its destination.

use tribune_mesh_model::entry::{Entry, IntentionSource, ServiceIntentions, read_row};
use tribune_mesh_model::intention::ApiIntention;
use tribune_mesh_model::{EntryRow, EntryTables, kind};

use crate::validation::{InvalidEntry, require};
use crate::write::{IntentionWrite, WriteError};

/// The destination of the intention with an id.
pub(crate) fn destination_of(entries: &EntryTables, id: &str) -> Option<String> {
    let has_id = |row: &EntryRow| {
        row.json.expose().contains(id)
            && read_row::<ServiceIntentions>(row)
                .sources
                .iter()
                .any(|source| source.legacy_id == id)
    };
    entries
        .list(kind::INTENTIONS)
        .into_iter()
        .find(|row| has_id(row))
        .map(|row| row.name.clone())
}

/// The entry after the write; none if it has no source left.
pub(crate) fn changed(
    entries: &EntryTables,
    write: IntentionWrite,
    destination: &str,
    sent: ApiIntention,
) -> Result<Option<Entry>, WriteError> {
    // An entry with a field of a later version is refused, so that the field is not lost.
    let old = entries
        .get(kind::INTENTIONS, destination)
        .map(|row| Entry::parse(row.json.expose()));
    let mut entry = match old.transpose()? {
        Some(Entry::ServiceIntentions(entry)) => *entry,
        _ => ServiceIntentions::new(destination, Vec::new()),
    };
    if write != IntentionWrite::Delete {
        check(&sent, destination)?;
    }
    let mut new = sent.into_source();
    let sources = entry.sources.to_mut();
    let position = sources.iter().position(|old| is_same(old, &new));
    if let Some(old) = position.map(|position| sources.remove(position)) {
        inherit(&mut new, old);
    }
    if write != IntentionWrite::Delete {
        sources.insert(position.unwrap_or(sources.len()), new);
    }
    Ok((!entry.sources.is_empty()).then(|| Entry::from(entry).with_defaults()))
}

fn is_same(old: &IntentionSource, new: &IntentionSource) -> bool {
    if new.legacy_id.is_empty() {
        old.name == new.name && old.peer == new.peer
    } else {
        old.legacy_id == new.legacy_id
    }
}

/// An intention with an id keeps it, so that the tool that manages it still finds it.
fn inherit(new: &mut IntentionSource, old: IntentionSource) {
    new.legacy_create_time = old.legacy_create_time;
    if new.legacy_id.is_empty() {
        new.legacy_id = old.legacy_id;
        new.legacy_update_time = old.legacy_update_time;
        new.legacy_meta = old.legacy_meta;
    }
}

fn check(sent: &ApiIntention, destination: &str) -> Result<(), InvalidEntry> {
    if sent.id.is_empty() {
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
