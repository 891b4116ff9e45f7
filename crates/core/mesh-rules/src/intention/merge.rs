//! Merges two versions of a `service-intentions` entry for replication between datacenters.
//!
//! One entry holds all intentions for a destination. Even while the replicating datacenter (the
//! copy) keeps its own version of an entry, it must still receive the denies and the deletions of
//! single intentions from the datacenter that it replicates (the source).
//!
//! The *caller* of an intention is the service whose requests it allows or denies. The type
//! `IntentionSource` is the intention for one caller, and is unrelated to the source datacenter.
//!
//! A merge returns `None` if no intention is left, which means that the entry should not exist.

use tribune_mesh_model::EntryRow;
use tribune_mesh_model::entry::{Action, Entry, IntentionSource, ServiceIntentions, read_row};
use tribune_sorted::SortedMap;

/// The versions of one entry in the replicating datacenter (`copy`) and in the datacenter that it
/// replicates (`source`). A version is `None` if that datacenter has no such entry.
#[derive(Clone, Copy, Debug)]
pub struct Versions<'a> {
    pub copy: Option<&'a EntryRow>,
    pub source: Option<&'a EntryRow>,
}

/// Resolves a replication conflict in which two datacenters may both have changed a
/// `service-intentions` entry.
///
/// The result starts as `versions.copy`. An intention from `versions.source` is taken only if it is
/// stricter than the copy's for the same caller. So a deny normally reaches this datacenter, and
/// the merge grants no new access.
pub fn with_denies(versions: Versions<'_>) -> Option<EntryRow> {
    let mut merged = intentions_by_caller(versions.copy);
    for (caller, in_source) in intentions_by_caller(versions.source) {
        let source_reach = Reach::of(&in_source);
        let allows_less = match merged.get(&caller) {
            Some(in_copy) => source_reach < Reach::of(in_copy),
            // The local entry has no intention for this caller, but a local wildcard intention or
            // the default policy may be denying it. So add the source datacenter's intention only
            // if it is a deny, which cannot grant new access.
            None => source_reach == Reach::Nothing,
        };
        if allows_less {
            merged.insert(caller, in_source);
        }
    }
    entry_of(versions, merged)
}

/// Replays another datacenter's changes to a `service-intentions` entry on the local entry, and
/// returns the result.
///
/// - `earlier` is the other datacenter's entry before the changes.
/// - `versions.source` is its entry after the changes.
/// - `versions.copy` is the local entry.
pub fn with_changes(versions: Versions<'_>, earlier: Option<&EntryRow>) -> Option<EntryRow> {
    let mut merged = intentions_by_caller(versions.copy);
    let before = intentions_by_caller(earlier);
    let current = intentions_by_caller(versions.source);
    merged.retain(|caller, _| {
        let was_deleted = before.contains_key(caller) && !current.contains_key(caller);
        !was_deleted
    });
    let added_or_changed = current
        .into_iter()
        .filter(|(caller, intention)| before.get(caller) != Some(intention));
    merged.extend(added_or_changed);
    entry_of(versions, merged)
}

/// Applies one datacenter's deletions of intentions to the `service-intentions` entry `entry`, and
/// returns the result. Intentions that deny are always kept, because dropping one could let in a
/// caller that an operator has blocked.
///
/// `deleter_entry` is the entry as the deleting datacenter has it. An intention can be missing from
/// it because it was deleted there, or because it was never replicated there. `was_deleted` returns
/// true in the first case, given the name and peer of the intention's caller.
pub fn without_deleted(
    entry: &EntryRow,
    deleter_entry: Option<&EntryRow>,
    was_deleted: &dyn Fn(&str, &str) -> bool,
) -> Option<EntryRow> {
    let mut kept = intentions_by_caller(Some(entry));
    let by_deleter = intentions_by_caller(deleter_entry);
    let count_before = kept.len();
    kept.retain(|caller, intention| {
        let is_deny = Reach::of(intention) == Reach::Nothing;
        is_deny || by_deleter.contains_key(caller) || !was_deleted(&caller.name, &caller.peer)
    });

    // If no intention was removed, this function must return exactly `entry`, or replication would
    // see a change where there is none. `entry_of` builds the result, and reuses the entry in the
    // field `source` if that entry has the right intentions. That entry could be encoded
    // differently from `entry`, so leave `source` empty unless something has changed.
    let has_changed = kept.len() < count_before;
    let versions = Versions {
        copy: Some(entry),
        source: if has_changed { deleter_entry } else { None },
    };
    entry_of(versions, kept)
}

/// Returns the `service-intentions` entry `copy` with only its deny intentions.
///
/// This resolves a replication conflict in which another datacenter deleted the entry while it was
/// changed locally. Dropping the denies too could let in callers that an operator has blocked.
pub fn only_denies(copy: &EntryRow) -> Option<EntryRow> {
    let mut kept = intentions_by_caller(Some(copy));
    kept.retain(|_, intention| Reach::of(intention) == Reach::Nothing);
    entry_of(
        Versions {
            copy: Some(copy),
            source: None,
        },
        kept,
    )
}

/// Describes the intentions of an entry in one line, such as `web => db (allow), * => db (deny)`.
pub fn summary(row: &EntryRow) -> String {
    let mut parts = Vec::new();
    for (caller, intention) in intentions_by_caller(Some(row)) {
        let action = match Reach::of(&intention) {
            Reach::Nothing => "deny",
            Reach::Partial => "by request",
            Reach::Everything => "allow",
        };
        parts.push(format!("{} => {} ({action})", caller.name, row.name));
    }
    parts.join(", ")
}

/// Which requests an intention allows, ordered from the most to the least restrictive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Nothing,
    /// The intention has HTTP rules that decide for each request.
    Partial,
    Everything,
}

impl Reach {
    fn of(intention: &IntentionSource) -> Reach {
        match intention.action.known() {
            Some(Action::Deny) => Reach::Nothing,
            Some(Action::Allow) => Reach::Everything,
            None => Reach::Partial,
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CallerKey {
    name: String,
    peer: String,
}

type IntentionsByCaller = SortedMap<CallerKey, IntentionSource>;

fn intentions_by_caller(row: Option<&EntryRow>) -> IntentionsByCaller {
    let entry: ServiceIntentions = row.map(read_row).unwrap_or_default();
    let key = |intention: &IntentionSource| CallerKey {
        name: intention.name.clone(),
        peer: intention.peer.clone(),
    };
    entry
        .sources
        .iter()
        .map(|intention| (key(intention), intention.clone()))
        .collect()
}

/// Builds a `service-intentions` entry with the `merged` intentions.
///
/// If `source` or else `copy` already has exactly those intentions, it is returned as it is.
/// Encoding it again could change its bytes, and it would then look like a modified entry.
fn entry_of(
    Versions { copy, source }: Versions<'_>,
    merged: IntentionsByCaller,
) -> Option<EntryRow> {
    let mut sides = source.into_iter().chain(copy);
    if let Some(same) = sides.find(|side| intentions_by_caller(Some(side)) == merged) {
        return Some(same.clone());
    }
    if merged.is_empty() {
        return None;
    }
    let base = copy.or(source)?;

    // If either datacenter's entry has a field that only a newer version of Tribune knows, skip the
    // merge and keep the local entry (`copy`). Merging would lose the field, and so might lift an
    // access restriction. The source's denies are then not taken either.
    let has_unknown_field = source
        .into_iter()
        .chain(copy)
        .any(|side| Entry::parse(side.json.expose()).is_err());
    if has_unknown_field {
        return copy.cloned();
    }
    let intentions = merged.into_values().collect::<Vec<_>>().into();
    let entry = ServiceIntentions {
        sources: intentions,
        ..read_row(base)
    };
    Some(Entry::from(entry).with_defaults().to_row())
}
