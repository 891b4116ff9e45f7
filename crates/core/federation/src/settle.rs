//! Ends conflicts as an operator has decided: the copy takes the source's rows, or the source the
//! copy's.
//! Invariant: the copy never takes back a token whose revocation is pending.

use std::collections::BTreeSet;

use tribune_api::operator::copies::{Settlement, Side};
use tribune_mesh_model::EntryRow;
use tribune_mesh_rules::write::check_graph;
use tribune_ordering::Order;
use tribune_sorted::SortedSet;
use tribune_state::acl::{Access, AclKind, Denial, Grant, Resource};
use tribune_state::copies::{
    Conflict, ConflictKind, CopiedRow, CopyCommand, CopyScope, Era, PartEnd, RowChange, RowId,
    SourceHead, VersionedRow,
};
use tribune_state::{Command, Rights};

use crate::Site;
use crate::differences::{kind_and_name, may_be_promoted_early, need};
use crate::logins::awaits_primary;
use crate::parts::{Parts, batches};
use crate::plan::with_kept_name;
use crate::site::command;

/// As a name, it names each row.
const ALL_ROWS: &str = "*";

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum SettleError {
    #[error("no difference has the name {0:?}: see `tribune operator copies`")]
    Unknown(String),
    #[error(
        "the source has deleted {0}. Name it to bring it back, or settle it with -keep=source first"
    )]
    Deleted(String),
    #[error(
        "{0} is revoked, and -keep=source cannot undo that. There is nothing to settle: the \
         primary deletes the token when it answers"
    )]
    Revoked(String),
    #[error(
        "{0} was promoted before this datacenter was upgraded, so its new rows look like deleted \
         ones. Settle each row by name"
    )]
    Unrelated(String),
    #[error("{0} needs rows that differ too, so name them as well: {1}")]
    Linked(String, String),
    #[error(
        "{0} has seen changes that this copy has missed, so the rows here may be outdated. Compare \
         both with `tribune operator copies`, and name the rows to keep, or '*' for all"
    )]
    Behind(String),
    #[error(
        "{0} does not answer, and may have seen later changes than this copy. Try again when it is \
         back, or name the rows to keep, or '*' for all"
    )]
    Unchecked(String),
    #[error("{0} refuses this token: {1}. Use one that works in all datacenters")]
    Token(String, Denial),
    #[error(
        "the version of {1} in {0} may be newer than this copy's. Compare them with `tribune \
         operator copies`, and name the rows to keep, or '*' for all"
    )]
    Superseded(String, String),
    #[error("{0} may deny something to {1}, which this copy keeps: settle both together")]
    InUse(String, String),
    #[error("{0} does not fit the other entries of the source: {1}")]
    Invalid(RowId, String),
    #[error(transparent)]
    Denied(#[from] Denial),
}

/// The rows that a settlement names. For the source's side, it skips pending revocations.
///
/// # Errors
/// If a name matches no conflict, or the caller may not write one of the rows, or a deleted row
/// would return without being named. Also if a skipped revocation is named, or is all there is.
pub fn choose(
    site: Site<'_>,
    rights: &Rights,
    settlement: &Settlement,
) -> Result<BTreeSet<RowId>, SettleError> {
    rights.require(Resource::Operator.write(""))?;
    let copies = site.view.copies();
    let names = &settlement.names;
    let mut chosen = BTreeSet::new();
    let mut unknown: SortedSet<&String> = names.iter().collect();
    let is_for_all = unknown.remove(&ALL_ROWS.to_owned()) || names.is_empty();
    let takes_unnamed = settlement.keep == Side::Copy && names.is_empty();
    let mut skipped = None;
    for (scope, stream) in copies.streams() {
        let is_unrelated = takes_unnamed && may_be_promoted_early(site.view, scope);
        for (id, conflict) in copies.conflicts(scope) {
            let own = [
                label(site, id, conflict),
                kind_and_name(site.view, id, conflict).1,
            ];
            let is_named = own.iter().any(|own| names.contains(own));
            if !is_for_all && !is_named {
                continue;
            }
            need(id, Access::Write).map_or(Ok(()), |need| rights.require(need))?;
            if settlement.keep == Side::Source && awaits_primary(copies, conflict) {
                let refusal = SettleError::Revoked(label(site, id, conflict));
                if is_named {
                    return Err(refusal);
                }
                skipped = Some(refusal);
                continue;
            }
            let is_deleted =
                conflict.kind == ConflictKind::Replaced && site.view.copied_row(id).is_none();
            if takes_unnamed && is_deleted {
                return Err(SettleError::Deleted(label(site, id, conflict)));
            }
            if is_unrelated {
                return Err(SettleError::Unrelated(stream.settings.source.clone()));
            }
            unknown.retain(|name| !own.contains(name));
            chosen.insert(id.clone());
        }
    }
    if let Some(name) = unknown.first() {
        return Err(SettleError::Unknown((*name).clone()));
    }
    match skipped {
        Some(refusal) if chosen.is_empty() => Err(refusal),
        _ => Ok(chosen),
    }
}

/// Checks that the source gets the policies and roles of the chosen rows too: they may deny.
///
/// # Errors
/// If one of them differs, and is not chosen.
pub fn check_links(site: Site<'_>, chosen: &BTreeSet<RowId>) -> Result<(), SettleError> {
    let copies = site.view.copies();
    for (id, conflict) in conflicts(site, &CopyScope::Access, chosen) {
        let Some(CopiedRow::Acl(row)) = kept(site, id, conflict).map(|it| it.row) else {
            continue;
        };
        let mut missing = BTreeSet::new();
        let mut next = row.grants().to_vec();
        while let Some(grant) = next.pop() {
            let Grant::Link {
                kind, id: linked, ..
            } = &grant
            else {
                continue;
            };
            let linked = RowId::acl(*kind, linked);
            let other = copies
                .conflict(&linked)
                .filter(|it| it.kind != ConflictKind::Replaced);
            if let Some(other) = other.filter(|_| !chosen.contains(&linked))
                && missing.insert(label(site, &linked, other))
            {
                next.extend(
                    site.view
                        .acl()
                        .linked(&grant)
                        .into_iter()
                        .flat_map(|it| it.grants())
                        .cloned(),
                );
            }
        }
        if !missing.is_empty() {
            return Err(SettleError::Linked(
                label(site, id, conflict),
                Vec::from_iter(missing).join(" "),
            ));
        }
    }
    Ok(())
}

/// Checks that another copy has not seen more of the writes that the source has lost.
///
/// # Errors
/// If it has: one of those may have replaced a chosen row.
pub fn check_peer(
    site: Site<'_>,
    (scope, chosen): (&CopyScope, &BTreeSet<RowId>),
    (peer, head): (&str, &SourceHead),
) -> Result<(), SettleError> {
    let copies = site.view.copies();
    let seen = site.view.copies().seen(scope);
    let present = copies
        .streams()
        .get(scope)
        .and_then(|it| it.cursor)
        .map(|it| it.epoch);
    let has_written = |era| {
        let mut rows = conflicts(site, scope, chosen).filter_map(|(id, it)| kept(site, id, it));
        rows.any(|row| row.version.changed.era() == era)
    };
    // The peer's own writes count only if it was the owner of a chosen row.
    let is_lost = |epoch| {
        let era = Era::of(epoch);
        Some(epoch) != present && (!head.has_era(era) || has_written(era))
    };
    if head.lineage.is_related_to(&seen) && head.lineage.epochs_beyond(&seen).any(is_lost) {
        Err(SettleError::Behind(peer.to_owned()))
    } else {
        Ok(())
    }
}

/// Checks that the source has never seen the chosen versions. A copy that was promoted may have.
///
/// # Errors
/// If it has: it has replaced such a row since, or an operator has.
pub fn check_source(
    site: Site<'_>,
    (scope, chosen): (&CopyScope, &BTreeSet<RowId>),
    (source, head): (&str, &SourceHead),
) -> Result<(), SettleError> {
    let is_superseded = |(id, conflict): &(&RowId, &Conflict)| {
        let Some(write) = kept(site, id, conflict).map(|row| row.version.changed) else {
            return false;
        };
        // A restore adds to a token that is in use, and leaves its version.
        let is_same = conflict.kind != ConflictKind::Replaced
            && conflict
                .other
                .as_ref()
                .is_some_and(|other| other.version.changed == write);
        !is_same && !head.is_own(write) && head.lineage.knows(id, write)
    };
    conflicts(site, scope, chosen)
        .find(is_superseded)
        .map_or(Ok(()), |(id, conflict)| {
            Err(SettleError::Superseded(
                source.to_owned(),
                label(site, id, conflict),
            ))
        })
}

/// Checks that the copy drops no policy or role of a row that it goes on to keep.
///
/// # Errors
/// If it would.
pub fn check_users(site: Site<'_>, chosen: &BTreeSet<RowId>) -> Result<(), SettleError> {
    let copies = site.view.copies();
    for (id, conflict) in copies
        .conflicts(&CopyScope::Access)
        .filter(|(id, _)| !chosen.contains(id))
    {
        let Some(CopiedRow::Acl(row)) = kept(site, id, conflict).map(|it| it.row) else {
            continue;
        };
        for grant in row.grants() {
            let Grant::Link {
                kind, id: linked, ..
            } = grant
            else {
                continue;
            };
            let linked = RowId::acl(*kind, linked);
            let dropped = copies
                .conflict(&linked)
                .filter(|_| chosen.contains(&linked));
            if let Some(dropped) = dropped.filter(|it| it.kind == ConflictKind::OnlyHere) {
                let user = label(site, id, conflict);
                return Err(SettleError::InUse(label(site, &linked, dropped), user));
            }
        }
    }
    Ok(())
}

/// The copy's version of a row; none if it has deleted the row.
fn kept(site: Site<'_>, id: &RowId, conflict: &Conflict) -> Option<VersionedRow> {
    match conflict.kind {
        ConflictKind::Replaced => conflict.other.clone(),
        _ => site.view.copied_row(id),
    }
}

fn label(site: Site<'_>, id: &RowId, conflict: &Conflict) -> String {
    let (kind, name) = kind_and_name(site.view, id, conflict);
    format!("{kind}/{name}")
}

/// The writes for the source of a scope, with the operator's token, if the copy's rows are kept.
pub fn for_source(site: Site<'_>, scope: &CopyScope, chosen: &BTreeSet<RowId>) -> Vec<Command> {
    let mut rows: Vec<_> = conflicts(site, scope, chosen)
        .map(|(id, conflict)| {
            (
                id.clone(),
                kept(site, id, conflict).map(|it| with_free_name(site, &it.row, chosen)),
            )
        })
        .collect();
    // A name must be free before it is taken, and the operator's own token must last to the end.
    rows.order_by_key(|(id, row)| match (id, row) {
        (RowId::Acl(AclKind::Token, _), None) => 2,
        (_, None) => 0,
        (_, Some(_)) => 1,
    });
    let adopt = |batch: Vec<(RowId, Option<CopiedRow>)>| {
        let delete = batch
            .iter()
            .filter(|(_, row)| row.is_none())
            .map(|(id, _)| id.clone());
        let delete = delete.collect();
        let put = batch.into_iter().filter_map(|(_, row)| row);
        command(CopyCommand::Adopt {
            put: put.collect(),
            delete,
        })
    };
    batches(rows).into_iter().map(adopt).collect()
}

/// A policy or role that has lost its name returns under another, so that its tokens work again.
fn with_free_name(site: Site<'_>, row: &CopiedRow, chosen: &BTreeSet<RowId>) -> CopiedRow {
    let CopiedRow::Acl(lost) = row else {
        return row.clone();
    };
    let rival = site
        .view
        .acl()
        .rival(lost)
        .filter(|_| lost.token().is_none());
    if rival.is_none_or(|rival| chosen.contains(&RowId::acl(rival.kind(), &rival.id))) {
        return row.clone();
    }
    with_kept_name(lost)
}

/// Checks the entries as the source will have them once it has taken the chosen rows.
///
/// # Errors
/// If an ordinary write of one of them would be refused.
pub fn check_entries(site: Site<'_>, chosen: &BTreeSet<RowId>) -> Result<(), SettleError> {
    let mut entries = site.view.entries().clone();
    let mut adopted = Vec::new();
    for (id, conflict) in site.view.copies().conflicts(&CopyScope::Entries) {
        let RowId::Entry(key) = id else { continue };
        let is_other_kept = chosen.contains(id) == (conflict.kind == ConflictKind::Replaced);
        if is_other_kept {
            entries.remove(key);
            if let Some(CopiedRow::Entry(row)) = conflict.other.as_ref().map(|it| &it.row) {
                entries.put(EntryRow::clone(row));
            }
        }
        adopted.extend(chosen.contains(id).then_some((id, key)));
    }
    adopted.into_iter().try_for_each(|(id, key)| {
        let checked = check_graph(&entries, site.primary(), &key.kind, &key.name);
        checked
            .map(drop)
            .map_err(|why| SettleError::Invalid(id.clone(), why.to_string()))
    })
}

/// The writes for the copy. If its own rows are kept, they come after those for the source, and
/// most conflicts end when the source's changes arrive.
pub fn for_copy(
    site: Site<'_>,
    scope: &CopyScope,
    chosen: &BTreeSet<RowId>,
    keep: Side,
) -> Vec<Command> {
    let mut changes = Vec::new();
    for (id, conflict) in conflicts(site, scope, chosen) {
        // A token may have been revoked since it was chosen.
        if awaits_primary(site.view.copies(), conflict) {
            continue;
        }
        match (conflict.kind, keep, &conflict.other) {
            (ConflictKind::Replaced, ..) => {}
            (_, Side::Copy, _) => continue,
            (_, Side::Source, None) => changes.push(RowChange::Delete(id.clone())),
            (_, Side::Source, Some(other)) => {
                changes.push(RowChange::Put(other.row.clone(), other.version))
            }
        }
        changes.push(RowChange::Conflict(id.clone(), None));
    }
    let mut parts = Parts::new(site, scope);
    if !changes.is_empty() {
        parts.add(changes, PartEnd::Apply);
    }
    parts.commands
}

fn conflicts<'a>(
    site: Site<'a>,
    scope: &'a CopyScope,
    chosen: &'a BTreeSet<RowId>,
) -> impl Iterator<Item = (&'a RowId, &'a Conflict)> {
    site.view
        .copies()
        .conflicts(scope)
        .filter(|(id, _)| chosen.contains(id))
}
