//! Puts the rows in which a copy differs from its source into words.

use std::fmt::Display;

use tribune_api::messages::REVOCATION_PENDING;
use tribune_api::operator::copies::{Difference, Differences};
use tribune_mesh_model::kind;
use tribune_mesh_rules::intention::merge;
use tribune_state::acl::{
    ANONYMOUS_ID, Access, AclKind, AclRow, AclTables, Details, Grant, Need, Resource,
};
use tribune_state::copies::{Conflict, ConflictKind, CopiedRow, CopyScope, RowId};
use tribune_state::{Rights, View};

use crate::logins::awaits_primary;

/// A status names this many rows.
const NAMES_MAX: usize = 10;
/// A list shows this many rows, and this many characters of each.
const ROWS_MAX: usize = 1000;
const CONTENT_CHARS_MAX: usize = 1000;

/// What the status of a copy says about all its conflicts; none if it has none.
pub fn summary(view: &View, scope: &CopyScope, shows_names: bool) -> Option<String> {
    match (
        summary_to_settle(view, scope, shows_names),
        summary_of_revocations(view, scope),
    ) {
        (Some(to_settle), Some(revocations)) => Some(format!("{to_settle}; {revocations}")),
        (to_settle, revocations) => to_settle.or(revocations),
    }
}

/// Describes the revocations that the source has not made yet. They need no decision.
pub fn summary_of_revocations(view: &View, scope: &CopyScope) -> Option<String> {
    let source = &view.copies().streams().get(scope)?.settings.source;
    let count = pending_revocations(view, scope).count();
    let tokens = if count == 1 {
        "revoked token"
    } else {
        "revoked tokens"
    };
    (count > 0)
        .then(|| format!("{source} has yet to delete {count} {tokens}, and is asked until it does"))
}

/// Describes the conflicts that an operator must settle.
pub fn summary_to_settle(view: &View, scope: &CopyScope, shows_names: bool) -> Option<String> {
    let stream = view.copies().streams().get(scope)?;
    let count = conflicts_to_settle(view, scope).count();
    let names = conflicts_to_settle(view, scope).map(|(id, conflict)| {
        let (kind, name) = kind_and_name(view, id, conflict);
        format!("{kind} {name}")
    });
    let names = if shows_names {
        format!(": {}", some_names(names))
    } else {
        String::new()
    };
    let source = &stream.settings.source;
    let rows = if count == 1 {
        "row differs"
    } else {
        "rows differ"
    };
    match stream.is_foreign {
        _ if count == 0 => None,
        true if may_be_promoted_early(view, scope) => Some(format!(
            "{source} was promoted before this one was upgraded, or has lost its data, so only its \
             revocations are copied. {count} {rows}{names}. See `tribune operator copies`"
        )),
        true => Some(format!(
            "{source} has lost its data, or is another cluster, so only its revocations are \
             copied. {count} {rows}{names}. Restore it from a backup, or see \
             `tribune operator copies`"
        )),
        false => Some(format!(
            "{count} {rows} from {source}{names}. This does not hold up other changes. Settle \
             this with `tribune operator copies`"
        )),
    }
}

fn conflicts_to_settle<'a>(
    view: &'a View,
    scope: &'a CopyScope,
) -> impl Iterator<Item = (&'a RowId, &'a Conflict)> {
    let copies = view.copies();
    copies
        .conflicts(scope)
        .filter(move |(_, conflict)| !awaits_primary(copies, conflict))
}

fn pending_revocations<'a>(
    view: &'a View,
    scope: &'a CopyScope,
) -> impl Iterator<Item = (&'a RowId, &'a Conflict)> {
    let copies = view.copies();
    copies
        .conflicts(scope)
        .filter(move |(_, conflict)| awaits_primary(copies, conflict))
}

/// True for a former primary whose rows the new one has copied only without lineage. A new cluster
/// would have another anonymous token.
pub(crate) fn may_be_promoted_early(view: &View, scope: &CopyScope) -> bool {
    let copies = view.copies();
    !matches!(scope, CopyScope::Keys(_))
        && copies
            .streams()
            .get(scope)
            .is_some_and(|stream| stream.is_foreign)
        && copies.ownership().is_some_and(|it| it.was_primary)
        && !copies.has_learned(scope)
        && copies
            .conflict(&RowId::acl(AclKind::Token, ANONYMOUS_ID))
            .is_none()
}

/// True if a caller may read the rows that a status would name.
pub fn may_name<'a>(rights: &Rights, ids: impl Iterator<Item = &'a RowId>) -> bool {
    ids.take(NAMES_MAX)
        .all(|id| need(id, Access::Read).is_none_or(|it| rights.allows(it)))
}

pub(crate) fn some_names(names: impl Iterator<Item = impl Display>) -> String {
    let mut names: Vec<_> = names
        .take(NAMES_MAX + 1)
        .map(|name| name.to_string())
        .collect();
    if let Some(last) = names.get_mut(NAMES_MAX) {
        "and more".clone_into(last);
    }
    names.join(", ")
}

/// The conflicts of all copies, or those that `is_wanted` chooses.
///
/// Pending revocations come last, and count only if they are shown. So a reader can subtract them
/// from the count to get the number of rows to settle.
pub fn list(view: &View, rights: &Rights, is_wanted: &dyn Fn(&RowId) -> bool) -> Differences {
    let mut all = Differences::default();
    for (scope, stream) in view.copies().streams() {
        for (id, conflict) in conflicts_to_settle(view, scope).filter(|(id, _)| is_wanted(id)) {
            let held = view.copied_row(id).map(|held| held.row);
            let other = conflict.other.as_ref().map(|other| &other.row);
            let (state, copy, source) = match conflict.kind {
                ConflictKind::OnlyHere => ("only in the copy", held.as_ref(), None),
                ConflictKind::OnlyThere if stream.is_foreign => ("only in the source", None, other),
                ConflictKind::OnlyThere => ("deleted in the copy", None, other),
                ConflictKind::Differs => ("the copy keeps its version", held.as_ref(), other),
                ConflictKind::Replaced if held.is_none() => ("deleted by the source", other, None),
                ConflictKind::Replaced => ("replaced by the source", other, held.as_ref()),
            };
            let source_name = &stream.settings.source;
            add(
                &mut all,
                view,
                rights,
                Sides {
                    id,
                    state,
                    source_name,
                    copy,
                    source,
                },
            );
        }
    }
    for (scope, stream) in view.copies().streams() {
        for (id, conflict) in pending_revocations(view, scope) {
            if is_wanted(id) && is_shown(&all, rights, id) {
                let sides = Sides {
                    id,
                    state: REVOCATION_PENDING,
                    source_name: &stream.settings.source,
                    copy: None,
                    source: conflict.other.as_ref().map(|token| &token.row),
                };
                add(&mut all, view, rights, sides);
            }
        }
    }
    all
}

/// True if the list has room for a row, and the caller may read it.
fn is_shown(all: &Differences, rights: &Rights, id: &RowId) -> bool {
    all.rows.len() < ROWS_MAX && need(id, Access::Read).is_none_or(|need| rights.allows(need))
}

/// One row in two datacenters.
pub(crate) struct Sides<'a> {
    pub id: &'a RowId,
    pub state: &'a str,
    pub source_name: &'a str,
    pub copy: Option<&'a CopiedRow>,
    pub source: Option<&'a CopiedRow>,
}

pub(crate) fn add(all: &mut Differences, view: &View, rights: &Rights, sides: Sides<'_>) {
    all.count += 1;
    if is_shown(all, rights, sides.id) {
        let (kind, name) = name_of(sides.id, sides.copy.or(sides.source));
        all.rows.push(Difference {
            kind,
            name,
            source: sides.source_name.to_owned(),
            state: sides.state.to_owned(),
            copy_content: sides.copy.map(|row| content(view.acl(), row)),
            source_content: sides.source.map(|row| content(view.acl(), row)),
        });
    }
}

/// The permission for a row; none if everybody has it.
pub(crate) fn need(id: &RowId, access: Access) -> Option<Need<'_>> {
    match id {
        RowId::Acl(..) => Some(Resource::Acl.need(access, "")),
        RowId::Entry(key) => kind::need(&key.kind, &key.name, access),
        RowId::Key(key) => Some(Resource::Key.need(access, key)),
    }
}

pub(crate) fn kind_and_name(view: &View, id: &RowId, conflict: &Conflict) -> (String, String) {
    let held = view.copied_row(id);
    // The list shows the name of the copy's version, also if that was replaced.
    let replaced = conflict
        .other
        .as_ref()
        .filter(|_| conflict.kind == ConflictKind::Replaced);
    name_of(
        id,
        replaced
            .or(held.as_ref())
            .or(conflict.other.as_ref())
            .map(|it| &it.row),
    )
}

fn name_of(id: &RowId, row: Option<&CopiedRow>) -> (String, String) {
    match (id, row) {
        (RowId::Acl(kind, _), Some(CopiedRow::Acl(row))) if !row.name.is_empty() => {
            (kind.noun().to_owned(), row.name.clone())
        }
        (RowId::Acl(kind, id), _) => (kind.noun().to_owned(), id.clone()),
        (RowId::Entry(key), _) => (key.kind.clone(), key.name.clone()),
        (RowId::Key(key), _) => ("key".to_owned(), key.to_string()),
    }
}

/// It never has the secret of a token.
fn content(tables: &AclTables, row: &CopiedRow) -> String {
    let text = match row {
        CopiedRow::Acl(row) => access_content(tables, row),
        CopiedRow::Entry(row) if row.kind == kind::INTENTIONS => merge::summary(row),
        CopiedRow::Entry(row) => row.json.expose().clone(),
        CopiedRow::Key(row) => String::from_utf8_lossy(row.value()).into_owned(),
    };
    let cut = text.chars().nth(CONTENT_CHARS_MAX).map(|_| "...");
    text.chars()
        .take(CONTENT_CHARS_MAX)
        .chain(cut.unwrap_or_default().chars())
        .collect()
}

fn access_content(tables: &AclTables, row: &AclRow) -> String {
    let quoted = |text: &String| (!text.is_empty()).then(|| format!("{text:?}"));
    let title: Vec<_> = [&row.name, &row.description]
        .into_iter()
        .filter_map(quoted)
        .collect();
    let with_title = |what: &str| {
        if title.is_empty() {
            what.to_owned()
        } else {
            format!("{} with {what}", title.join(" "))
        }
    };
    if let Details::Policy(policy) = &row.details {
        let places = policy.datacenters.join(", ");
        let places = if places.is_empty() {
            places
        } else {
            format!(", in {places}")
        };
        return with_title(policy.text.trim()) + &places;
    }
    let grant = |grant: &Grant| match (grant, grant.template()) {
        (Grant::Link { kind, id, .. }, _) => {
            format!(
                "{} {}",
                kind.noun(),
                tables.linked(grant).map_or(id, |linked| &linked.name)
            )
        }
        (_, template) => template
            .map(|(kind, name, _)| format!("{kind} {name}"))
            .unwrap_or_default(),
    };
    let grants = row
        .grants()
        .iter()
        .map(grant)
        .collect::<Vec<_>>()
        .join(", ");
    with_title(if grants.is_empty() {
        "no permissions"
    } else {
        grants.trim_end()
    })
}
