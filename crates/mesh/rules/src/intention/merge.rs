//! One entry holds all intentions of a destination. While a copy keeps its own version of an entry,
//! the source's denies and deletions of single intentions must still arrive.

use tribune_mesh_model::EntryRow;
use tribune_mesh_model::entry::{Action, Entry, IntentionSource, ServiceIntentions, read_row};
use tribune_sorted::SortedMap;

/// The versions of one entry; none where there is no such entry.
#[derive(Clone, Copy, Debug)]
pub struct Versions<'a> {
    pub copy: Option<&'a EntryRow>,
    pub source: Option<&'a EntryRow>,
}

/// The copy, with each intention of the source that allows less.
pub fn with_denies(versions: Versions<'_>) -> Option<EntryRow> {
    let mut merged = callers(versions.copy);
    for (name, theirs) in callers(versions.source) {
        // What an absent intention allows depends on others, so only a deny is certainly less.
        let own = merged.get(&name).map_or(Reach::Some, Reach::of);
        if Reach::of(&theirs) < own {
            merged.insert(name, theirs);
        }
    }
    entry_of(versions, merged)
}

/// The copy, with each change that the source has made since `earlier`.
pub fn with_changes(versions: Versions<'_>, earlier: Option<&EntryRow>) -> Option<EntryRow> {
    let mut merged = callers(versions.copy);
    let before = callers(earlier);
    let now = callers(versions.source);
    merged.retain(|name, _| now.contains_key(name) || !before.contains_key(name));
    merged.extend(
        now.into_iter()
            .filter(|(name, theirs)| before.get(name) != Some(theirs)),
    );
    entry_of(versions, merged)
}

/// An entry without the intentions that allow something, and that one side has deleted.
/// `was_deleted` gets the name and the peer of a caller that this side lacks.
pub fn without_deleted(
    entry: &EntryRow,
    side: Option<&EntryRow>,
    was_deleted: &dyn Fn(&str, &str) -> bool,
) -> Option<EntryRow> {
    let mut kept = callers(Some(entry));
    let theirs = callers(side);
    let count = kept.len();
    kept.retain(|caller, own| {
        theirs.contains_key(caller)
            || Reach::of(own) == Reach::Nothing
            || !was_deleted(&caller.name, &caller.peer)
    });
    entry_of(
        Versions {
            copy: Some(entry),
            source: side.filter(|_| kept.len() < count),
        },
        kept,
    )
}

/// The copy without the intentions that allow something: the source has deleted the entry.
pub fn only_denies(copy: &EntryRow) -> Option<EntryRow> {
    let mut kept = callers(Some(copy));
    kept.retain(|_, own| Reach::of(own) == Reach::Nothing);
    entry_of(
        Versions {
            copy: Some(copy),
            source: None,
        },
        kept,
    )
}

/// The intentions in words.
pub fn summary(row: &EntryRow) -> String {
    let action = |intention: &IntentionSource| match Reach::of(intention) {
        Reach::Nothing => "deny",
        Reach::Some => "by request",
        Reach::All => "allow",
    };
    let all = callers(Some(row)).into_iter();
    let lines =
        all.map(|(caller, own)| format!("{} => {} ({})", caller.name, row.name, action(&own)));
    Vec::from_iter(lines).join(", ")
}

/// The requests that an intention allows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Nothing,
    Some,
    All,
}

impl Reach {
    fn of(intention: &IntentionSource) -> Reach {
        match intention.action.known() {
            Some(Action::Deny) => Reach::Nothing,
            Some(Action::Allow) => Reach::All,
            None => Reach::Some,
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CallerKey {
    name: String,
    peer: String,
}

type Callers = SortedMap<CallerKey, IntentionSource>;

fn callers(row: Option<&EntryRow>) -> Callers {
    let entry: ServiceIntentions = row.map(read_row).unwrap_or_default();
    let key = |own: &IntentionSource| CallerKey {
        name: own.name.clone(),
        peer: own.peer.clone(),
    };
    entry
        .sources
        .iter()
        .map(|source| (key(source), source.clone()))
        .collect()
}

/// An entry that one side already has stays as it is, byte for byte.
fn entry_of(Versions { copy, source }: Versions<'_>, merged: Callers) -> Option<EntryRow> {
    let mut sides = source.into_iter().chain(copy);
    if let Some(same) = sides.find(|side| callers(Some(side)) == merged) {
        return Some(same.clone());
    }
    let base = copy.or(source).filter(|_| !merged.is_empty())?;
    // A field of a later version, which may restrict access, would get lost.
    if source
        .into_iter()
        .chain(copy)
        .any(|side| Entry::parse(side.json.expose()).is_err())
    {
        return copy.cloned();
    }
    let sources = merged.into_values().collect::<Vec<_>>().into();
    Some(
        Entry::from(ServiceIntentions {
            sources,
            ..read_row(base)
        })
        .with_defaults()
        .to_row(),
    )
}
