//! Resolves replication conflicts as an operator has decided. The *copy* is this datacenter, and
//! the *source* is the one that it replicates from: for ACLs and entries, the primary. A conflict's
//! field `other` is the source's row, or ours if replication has `Replaced` it.
//!
//! `choose` selects the rows, and `for_source` and `for_copy` return the commands for each side.
//! Before that, `-keep=source` must pass `check_users`, and `-keep=copy` must pass `check_links`
//! and `check_entries`. If it names no rows, it must also pass `check_source` and `check_peer`.
//!
//! Invariant: the copy never takes back a token whose revocation is pending.

use std::collections::BTreeSet;

use tribune_api::operator::copies::{Settlement, Side};
use tribune_mesh_model::EntryRow;
use tribune_mesh_rules::write::check_graph;
use tribune_ordering::Order;
use tribune_sorted::SortedSet;
use tribune_state::acl::{Access, AclKind, Denial, Grant, Resource};
use tribune_state::replication::{
    Conflict, ConflictKind, CopiedRow, CopyCommand, CopyScope, Era, PartEnd, RowChange, RowId,
    SourceHead, VersionedRow,
};
use tribune_state::{Command, Permissions};

use crate::ServerContext;
use crate::context::command;
use crate::differences::{kind_and_name, may_be_promoted_early, need};
use crate::logins::awaits_primary;
use crate::parts::{Parts, batches};
use crate::plan::with_kept_name;

/// The wildcard with which an operator selects all rows when resolving replication conflicts.
const ALL_ROWS: &str = "*";

/// Why an operator's request to resolve replication conflicts is refused.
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
    #[error(
        "{0} may deny something to the local token {1}: remove it from that token, or delete the \
         token first"
    )]
    InLocalUse(String, String),
    #[error("{0} does not fit the other entries of the source: {1}")]
    Invalid(RowId, String),
    #[error(transparent)]
    Denied(#[from] Denial),
}

/// Returns the rows that an operator has selected in a request to resolve replication conflicts.
/// The operator can list rows by name, or select all of them.
///
/// If the operator wants the other datacenter's versions to win (`-keep=source`), tokens that this
/// datacenter has revoked are left out. Otherwise, they would become valid again.
///
/// # Errors
/// - A name in the request matches no conflict.
/// - The caller may not write one of the rows.
/// - The operator wants our versions to win and has listed no names, but the other datacenter has
///   deleted one of the rows. Bringing a deleted row back must be requested explicitly.
/// - The operator has used `-keep=source`, and has either named a revoked token or selected only
///   revoked tokens.
pub fn choose(
    context: ServerContext<'_>,
    permissions: &Permissions,
    settlement: &Settlement,
) -> Result<BTreeSet<RowId>, SettleError> {
    permissions.require(Resource::Operator.write(""))?;
    let copies = context.view.copies();
    let names = &settlement.names;
    let mut chosen = BTreeSet::new();
    let mut unmatched_names: SortedSet<&String> = names.iter().collect();
    let has_wildcard = unmatched_names.remove(&ALL_ROWS.to_owned());
    let is_for_all = has_wildcard || names.is_empty();
    // The operator is resolving replication conflicts, and `names` lists the rows to resolve. With
    // `-keep=copy`, the rows of this datacenter (the replica) overwrite those of the datacenter
    // that it replicates from. An empty list selects all rows, but may be an oversight. So in that
    // case, extra checks below guard against overwriting data by mistake. The operator can skip
    // those checks by selecting all rows explicitly, with `*`.
    let keeps_unnamed_rows = settlement.keep == Side::Copy && names.is_empty();
    // Resolving a conflict in the primary's favor must not bring back a token that was revoked
    // here. So if the operator has asked to resolve all conflicts, the loop below skips such
    // tokens, and saves an error in this variable. The error is returned only if nothing else is
    // left to resolve.
    let mut skipped_token_error = None;

    for (scope, stream) in copies.streams() {
        let is_source_unrelated = keeps_unnamed_rows && may_be_promoted_early(context.view, scope);
        for (id, conflict) in copies.conflicts(scope) {
            // The operator's request may refer to a row either as `kind/name` or just by its name.
            // Accept both.
            let row_label = label(context, id, conflict);
            let (_, row_name) = kind_and_name(context.view, id, conflict);
            let is_named = names.contains(&row_label) || names.contains(&row_name);
            if !is_for_all && !is_named {
                continue;
            }
            if let Some(need) = need(id, Access::Write) {
                permissions.require(need)?;
            }

            if settlement.keep == Side::Source && awaits_primary(copies, conflict) {
                let refusal = SettleError::Revoked(label(context, id, conflict));
                if is_named {
                    return Err(refusal);
                }
                skipped_token_error = Some(refusal);
                continue;
            }
            let is_deleted_by_source =
                conflict.kind == ConflictKind::Replaced && context.view.copied_row(id).is_none();
            if keeps_unnamed_rows && is_deleted_by_source {
                return Err(SettleError::Deleted(label(context, id, conflict)));
            }
            if is_source_unrelated {
                return Err(SettleError::Unrelated(stream.settings.source.clone()));
            }
            unmatched_names.retain(|name| **name != row_label && **name != row_name);
            chosen.insert(id.clone());
        }
    }

    if let Some(name) = unmatched_names.first() {
        return Err(SettleError::Unknown((*name).clone()));
    }
    match skipped_token_error {
        Some(refusal) if chosen.is_empty() => Err(refusal),
        _ => Ok(chosen),
    }
}

/// Before the ACL rows in `chosen` are written to the primary datacenter, checks that it also gets
/// the policies and roles that they link to. Those may contain deny rules, so a token could have
/// more permissions without them.
///
/// # Errors
/// Fails if a linked policy or role differs between the two datacenters, and is not in `chosen`.
pub fn check_links(
    context: ServerContext<'_>,
    chosen: &BTreeSet<RowId>,
) -> Result<(), SettleError> {
    for (id, conflict) in chosen_conflicts(context, &CopyScope::Access, chosen) {
        let Some(CopiedRow::Acl(row)) = local_version(context, id, conflict).map(|local| local.row)
        else {
            continue;
        };
        let missing = unchosen_links(context, row.grants(), chosen);
        if !missing.is_empty() {
            let missing: Vec<_> = missing.into_iter().collect();
            return Err(SettleError::Linked(
                label(context, id, conflict),
                missing.join(" "),
            ));
        }
    }
    Ok(())
}

/// An operator wants to resolve replication conflicts by writing our ACL rows in `chosen` to the
/// primary datacenter. `grants` holds the policies and roles of one of those rows.
///
/// Returns the ones that differ between the two datacenters and are not in `chosen`, each as
/// `kind/name`. The policies of roles are searched too. The operator must add these to the request,
/// or the row could grant different permissions in the primary than it does here.
fn unchosen_links(
    context: ServerContext<'_>,
    grants: &[Grant],
    chosen: &BTreeSet<RowId>,
) -> BTreeSet<String> {
    let mut labels = BTreeSet::new();
    let mut pending = grants.to_vec();
    while let Some(grant) = pending.pop() {
        let Grant::Link { kind, id, .. } = &grant else {
            continue;
        };
        let linked_id = RowId::acl(*kind, id);
        let Some(conflict) = context.view.copies().conflict(&linked_id) else {
            continue;
        };
        // `linked_id` is a policy or role that differs between this datacenter and the primary. We
        // are listing those that the operator must also write to the primary, along with the rows
        // in `chosen` that refer to them. Skip this one if it is in `chosen` already. Also skip it
        // if replication has since overwritten our version with the primary's (`Replaced`).
        if conflict.kind == ConflictKind::Replaced || chosen.contains(&linked_id) {
            continue;
        }
        let is_new = labels.insert(label(context, &linked_id, conflict));
        if is_new && let Some(linked) = context.view.acl().linked(&grant) {
            pending.extend_from_slice(linked.grants());
        }
    }
    labels
}

/// The datacenter that we replicate from can lose writes, for example when it is restored from an
/// old snapshot. An operator can repair it by sending it our versions of the objects listed in
/// `chosen`. Before that, this function checks that our versions are the best ones available, by
/// comparing our replication progress with that of `peer`, a third datacenter.
///
/// # Errors
/// Fails if `peer` has received writes that we have missed, because our versions may then be
/// outdated.
pub fn check_peer(
    context: ServerContext<'_>,
    (scope, chosen): (&CopyScope, &BTreeSet<RowId>),
    (peer, head): (&str, &SourceHead),
) -> Result<(), SettleError> {
    let copies = context.view.copies();
    let seen_here = copies.seen(scope);
    if !head.lineage.is_related_to(&seen_here) {
        return Ok(());
    }
    let current_epoch = copies
        .streams()
        .get(scope)
        .and_then(|stream| stream.cursor)
        .map(|cursor| cursor.epoch);

    for epoch in head.lineage.epochs_beyond(&seen_here) {
        // An operator wants to send our rows to the datacenter that we replicate from, because that
        // datacenter has lost writes. Our rows may be outdated if `peer`, a third datacenter, has
        // received lost writes that we never got.
        //
        // Each `epoch` is a part of some cluster's log in which `peer` is ahead of us. Skip the
        // part that we are still replicating. Its writes are not lost, and have just not reached us
        // yet.
        if Some(epoch) == current_epoch {
            continue;
        }
        // The operator wants to send our rows (`chosen`) to the datacenter that we replicate from.
        // But a third datacenter, `peer`, has writes that we lack. If those writes may have updated
        // our rows, refuse, so that the operator does not send outdated rows.
        //
        // We assume such an update in two cases:
        //
        // - `peer` received the missing writes by replication.
        // - `peer` made the missing writes itself, and also wrote one of our rows, with no snapshot
        //   restore or recovery in between. An `Era` is the period between two of those events.
        let era = Era::of(epoch);
        let is_written_by_peer = head.has_era(era);
        if !is_written_by_peer || has_row_from_era(context, scope, chosen, era) {
            return Err(SettleError::Behind(peer.to_owned()));
        }
    }
    Ok(())
}

/// Returns true if any of the local rows listed in `chosen` was last written during `era`, a period
/// between two restores or recoveries of one cluster. `chosen` lists the rows whose replication
/// conflicts an operator wants to resolve. If we have missed later writes of that period, those
/// rows may be outdated.
fn has_row_from_era(
    context: ServerContext<'_>,
    scope: &CopyScope,
    chosen: &BTreeSet<RowId>,
    era: Era,
) -> bool {
    chosen_conflicts(context, scope, chosen)
        .filter_map(|(id, conflict)| local_version(context, id, conflict))
        .any(|row| row.version.changed.era() == era)
}

/// An operator can resolve replication conflicts by writing our versions of the objects in `chosen`
/// to `source`, the datacenter that we replicate from. This function checks that doing so would not
/// undo a newer change.
///
/// # Errors
/// Fails if `source` once received our version of an object by replication, and has changed or
/// deleted the object since. That can happen if `source` was a secondary before it was promoted to
/// primary.
pub fn check_source(
    context: ServerContext<'_>,
    (scope, chosen): (&CopyScope, &BTreeSet<RowId>),
    (source, head): (&str, &SourceHead),
) -> Result<(), SettleError> {
    for (id, conflict) in chosen_conflicts(context, scope, chosen) {
        let Some(write) = local_version(context, id, conflict).map(|row| row.version.changed)
        else {
            continue;
        };
        // The operator wants to overwrite the other datacenter's row with ours. `write` identifies
        // the write that produced our row. If the other datacenter has received that write and its
        // row differs all the same, somebody has normally changed the row there since. We refuse to
        // undo that change.
        //
        // Allow the overwrite if both rows name `write` as their last change, because there is then
        // no later change to undo. Such rows can still differ after a snapshot restore. The restore
        // merges an ACL token that is in use with the snapshot's version of that token, and does
        // not record the merge as a write.
        let has_same_version = conflict.kind != ConflictKind::Replaced
            && conflict
                .other
                .as_ref()
                .is_some_and(|other| other.version.changed == write);
        let was_replicated_there = !head.is_own(write) && head.lineage.knows(id, write);
        if !has_same_version && was_replicated_there {
            return Err(SettleError::Superseded(
                source.to_owned(),
                label(context, id, conflict),
            ));
        }
    }
    Ok(())
}

/// An operator wants to resolve replication conflicts by resetting the ACL rows in `chosen` to the
/// primary datacenter's state. That deletes the policies and roles in `chosen` that the primary
/// lacks. Checks that no remaining token or role links to one of them. Such a link can only be in a
/// row that differs from the primary's, or in a local token, which is never replicated.
///
/// # Errors
/// Fails if a row whose conflict stays unresolved links to a policy or role that would be deleted.
pub fn check_users(
    context: ServerContext<'_>,
    chosen: &BTreeSet<RowId>,
) -> Result<(), SettleError> {
    let copies = context.view.copies();
    for (id, conflict) in copies
        .conflicts(&CopyScope::Access)
        .filter(|(id, _)| !chosen.contains(id))
    {
        let Some(CopiedRow::Acl(row)) = local_version(context, id, conflict).map(|local| local.row)
        else {
            continue;
        };
        if let Some(linked) = deleted_link(context, row.grants(), chosen) {
            let user = label(context, id, conflict);
            return Err(SettleError::InUse(linked, user));
        }
    }

    let tokens = context.view.acl().list(AclKind::Token);
    for token in tokens.filter(|token| !token.is_global()) {
        if let Some(linked) = deleted_link(context, token.grants(), chosen) {
            return Err(SettleError::InLocalUse(linked, token.id.clone()));
        }
    }
    Ok(())
}

/// Returns the `kind/name` of the first policy or role in `grants` that would be deleted if the
/// rows in `chosen` were reset to the primary datacenter's state.
fn deleted_link(
    context: ServerContext<'_>,
    grants: &[Grant],
    chosen: &BTreeSet<RowId>,
) -> Option<String> {
    for grant in grants {
        let Grant::Link { kind, id, .. } = grant else {
            continue;
        };
        let linked_id = RowId::acl(*kind, id);
        if chosen.contains(&linked_id)
            && let Some(conflict) = context.view.copies().conflict(&linked_id)
            && conflict.kind == ConflictKind::OnlyHere
        {
            return Some(label(context, &linked_id, conflict));
        }
    }
    None
}

/// Returns our own version of a row that has a replication conflict, or `None` if we deleted the
/// row. If replication has overwritten our version, it is taken from `conflict`, where it was
/// saved.
fn local_version(
    context: ServerContext<'_>,
    id: &RowId,
    conflict: &Conflict,
) -> Option<VersionedRow> {
    match conflict.kind {
        ConflictKind::Replaced => conflict.other.clone(),
        _ => context.view.copied_row(id),
    }
}

/// Returns `kind/name`, which is how an operator refers to a row when resolving its replication
/// conflict.
fn label(context: ServerContext<'_>, id: &RowId, conflict: &Conflict) -> String {
    let (kind, name) = kind_and_name(context.view, id, conflict);
    format!("{kind}/{name}")
}

/// An operator can resolve replication conflicts in this datacenter's favor, for example after the
/// datacenter that we replicate from has lost data. Returns the commands that write our versions of
/// the rows to that datacenter. `chosen` lists the rows that the operator has selected. The caller
/// sends the commands with the operator's token.
pub fn for_source(
    context: ServerContext<'_>,
    scope: &CopyScope,
    chosen: &BTreeSet<RowId>,
) -> Vec<Command> {
    let mut rows: Vec<_> = chosen_conflicts(context, scope, chosen)
        .map(|(id, conflict)| {
            let row = local_version(context, id, conflict)
                .map(|local| with_free_name(context, &local.row, chosen));
            (id.clone(), row)
        })
        .collect();
    // Delete rows before storing any, so that their names become free for the stored rows. Tokens
    // are the exception and are deleted last. One of them may be the operator's own token, which is
    // needed to send all of these commands.
    rows.order_by_key(|(id, row)| match (id, row) {
        (RowId::Acl(AclKind::Token, _), None) => WriteStage::DeleteTokens,
        (_, None) => WriteStage::DeleteOtherRows,
        (_, Some(_)) => WriteStage::StoreRows,
    });
    batches(rows).into_iter().map(adopt_command).collect()
}

/// An operator can resolve replication conflicts by writing this datacenter's rows to the
/// datacenter that it replicates from. These are the stages of that write, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WriteStage {
    DeleteOtherRows,
    StoreRows,
    DeleteTokens,
}

/// Builds one of the commands that resolve replication conflicts in our favor. The command is sent
/// to the datacenter that we replicate from, and makes its rows match ours. It stores each row in
/// `batch`, and deletes the ids whose row is `None`.
fn adopt_command(batch: Vec<(RowId, Option<CopiedRow>)>) -> Command {
    let mut put = Vec::new();
    let mut delete = Vec::new();
    for (id, row) in batch {
        match row {
            Some(row) => put.push(row),
            None => delete.push(id),
        }
    }
    command(CopyCommand::Adopt { put, delete })
}

/// Prepares one of our rows to be written to the primary datacenter, to resolve a replication
/// conflict in our favor.
///
/// The primary would reject a policy or role whose name it already uses for a different one. In
/// that case, this function adds part of the row's id to its name. Tokens link to the row by id, so
/// they keep working. Other rows are returned unchanged.
fn with_free_name(
    context: ServerContext<'_>,
    row: &CopiedRow,
    chosen: &BTreeSet<RowId>,
) -> CopiedRow {
    let CopiedRow::Acl(acl_row) = row else {
        return row.clone();
    };
    if acl_row.token().is_some() {
        return row.clone();
    }
    let name_holder = context.view.acl().conflicting_row(acl_row);
    let is_name_free =
        name_holder.is_none_or(|holder| chosen.contains(&RowId::acl(holder.kind(), &holder.id)));
    if is_name_free {
        return row.clone();
    }
    // Another policy or role already has this name. Rename ours by adding part of its id, just as
    // replication does when a local name clashes with a replicated one.
    with_kept_name(acl_row)
}

/// An operator wants to resolve conflicts by writing our version of the configuration entries in
/// `chosen` to the primary datacenter. Checks that the primary's entries will still be valid
/// afterwards.
///
/// # Errors
/// Fails if the primary would refuse an ordinary write of one of those entries.
pub fn check_entries(
    context: ServerContext<'_>,
    chosen: &BTreeSet<RowId>,
) -> Result<(), SettleError> {
    let mut entries = context.view.entries().clone();
    let mut adopted = Vec::new();
    for (id, conflict) in context.view.copies().conflicts(&CopyScope::Entries) {
        let RowId::Entry(key) = id else { continue };
        // We want to validate the configuration entries that the primary will have once the
        // operator has resolved the replication conflicts. For the entries in `chosen`, the
        // operator has picked our version. For all others, the primary's version stays.
        //
        // `entries` starts as a clone of the entries that are stored here. Each conflict saves the
        // version that is not stored here in `conflict.other`, so swap that version in if it is the
        // one that wins. It is our own old version if the conflict's kind is `Replaced`, and the
        // primary's version otherwise.
        let is_chosen = chosen.contains(id);
        let is_other_ours = conflict.kind == ConflictKind::Replaced;
        let takes_other = is_chosen == is_other_ours;
        if takes_other {
            entries.remove(key);
            if let Some(CopiedRow::Entry(row)) = conflict.other.as_ref().map(|other| &other.row) {
                entries.put(EntryRow::clone(row));
            }
        }
        if is_chosen {
            adopted.push((id, key));
        }
    }

    for (id, key) in adopted {
        check_graph(&entries, context.primary(), &key.kind, &key.name)
            .map_err(|error| SettleError::Invalid(id.clone(), error.to_string()))?;
    }
    Ok(())
}

/// Returns the commands to apply in this datacenter to resolve the replication conflicts of the
/// rows in `chosen`. `keep` says which datacenter's version wins.
///
/// If the other datacenter's version wins, the commands overwrite our rows with it. If ours wins,
/// the caller must first write it to the other datacenter, using the commands from `for_source`.
/// Replication then finds that the rows match, and clears the conflicts.
///
/// A conflict of kind `Replaced` is different, because it only keeps a backup of a row that
/// replication has already overwritten. The commands delete that backup, whichever version wins.
pub fn for_copy(
    context: ServerContext<'_>,
    scope: &CopyScope,
    chosen: &BTreeSet<RowId>,
    keep: Side,
) -> Vec<Command> {
    let mut changes = Vec::new();
    for (id, conflict) in chosen_conflicts(context, scope, chosen) {
        // Leave the conflict unresolved if it is about a login token that we have revoked, but that
        // the primary has yet to delete. If the operator has chosen to keep the primary's rows,
        // resolving it would make the revoked token valid again.
        if awaits_primary(context.view.copies(), conflict) {
            continue;
        }
        match (conflict.kind, keep, &conflict.other) {
            // In this kind of conflict, replication has already overwritten our row with the other
            // datacenter's version. So the row needs no change, and only the record of the conflict
            // is deleted below.
            (ConflictKind::Replaced, ..) => {}
            (_, Side::Copy, _) => continue,
            (_, Side::Source, None) => changes.push(RowChange::Delete(id.clone())),
            (_, Side::Source, Some(other)) => {
                changes.push(RowChange::Put(other.row.clone(), other.version))
            }
        }
        let no_conflict = None;
        changes.push(RowChange::Conflict(id.clone(), no_conflict));
    }
    let mut parts = Parts::new(context, scope);
    if !changes.is_empty() {
        parts.add(changes, PartEnd::Apply);
    }
    parts.commands
}

/// Returns the conflicts in `scope` whose rows the operator has selected.
fn chosen_conflicts<'a>(
    context: ServerContext<'a>,
    scope: &'a CopyScope,
    chosen: &'a BTreeSet<RowId>,
) -> impl Iterator<Item = (&'a RowId, &'a Conflict)> {
    context
        .view
        .copies()
        .conflicts(scope)
        .filter(|(id, _)| chosen.contains(id))
}
