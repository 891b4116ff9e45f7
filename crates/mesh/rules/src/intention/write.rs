//! Changes one intention within the entry of its destination.

use serde_json::{Value, json};

use super::source_of;
use crate::write::IntentionWrite;
use crate::{EntryRow, EntryTables, Fields, entry, kind, require};

/// The destination of the intention with an id.
pub(crate) fn destination_of(entries: &EntryTables, id: &str) -> Option<String> {
    let has_it = |row: &EntryRow| {
        row.json.expose().contains(id)
            && row.fields().list("Sources").iter().any(|it| it.at("LegacyID") == id)
    };
    entries.list(kind::INTENTIONS).into_iter().find(|row| has_it(row)).map(|row| row.name.clone())
}

/// The entry after the write; none if it has no source left.
pub(crate) fn changed(
    entries: &EntryTables,
    write: IntentionWrite,
    destination: &str,
    sent: &Value,
) -> Result<Option<EntryRow>, String> {
    let old = entries.get(kind::INTENTIONS, destination).map(|row| row.fields());
    let mut fields =
        old.unwrap_or_else(|| json!({ "Kind": kind::INTENTIONS, "Name": destination }));
    let (mut sources, mut new) = (fields.list("Sources").to_vec(), source_of(sent));
    let at = sources.iter().position(|it| match new.has("LegacyID") {
        true => it.at("LegacyID") == new.at("LegacyID"),
        false => ["Name", "Peer"].iter().all(|name| it.text(name) == new.text(name)),
    });
    let old = at.map(|at| sources.remove(at));
    if write != IntentionWrite::Delete {
        check(sent, destination)?;
        // An intention with an id keeps it, so that the tool that manages it still finds it.
        let kept = if new.has("LegacyID") {
            &["LegacyCreateTime"][..]
        } else {
            &["LegacyID", "LegacyCreateTime", "LegacyUpdateTime", "LegacyMeta"]
        };
        old.iter().for_each(|old| kept.iter().for_each(|name| new.set(name, old.at(name).clone())));
        sources.insert(at.unwrap_or(sources.len()), new);
    }
    fields.set("Sources", sources.into());
    fields.has("Sources").then(|| entry::decode(&fields)).transpose()
}

fn check(sent: &Value, destination: &str) -> Result<(), String> {
    if !sent.has("ID") {
        require!(!sent.has("Meta"), "Meta must not be specified");
        return Ok(());
    }
    let missing = ["SourceName", "DestinationName"].into_iter().filter(|name| !sent.has(name));
    let mut errors = Vec::from_iter(missing.map(|name| format!("{name} must be set")));
    if !["allow", "deny"].contains(&sent.text("Action")) {
        errors.push("Action must be set to 'allow' or 'deny'".to_owned());
    }
    entry::listed(&errors)?;
    require!(
        sent.text("DestinationName").eq_ignore_ascii_case(destination),
        "the destination of an intention cannot change: delete it, and create another"
    );
    Ok(())
}
