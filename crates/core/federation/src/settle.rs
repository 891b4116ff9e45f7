//! Resolves replication conflicts as an operator has decided. The *copy* is this datacenter, and
//! the *source* is the one that it replicates from: for ACLs and entries, the primary. With
//! `-keep=source`, our rows are reset to the source's. With `-keep=copy`, ours are written to the
//! source, for example after it has lost data. `chosen` lists the rows that the operator selected.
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
use crate::plan::renamed_copy;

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
/// With `-keep=source`, tokens that this datacenter has revoked are left out. Otherwise, they would
/// become valid again.
///
/// # Errors
/// The first selected row that fails one of these checks decides the error:
/// 1. The caller may not write the row.
/// 2. With `-keep=source`, the row is a revoked token that the operator has named.
/// 3. With `-keep=copy` and no names, the source datacenter has deleted the row. The operator must
///    select such a row explicitly.
/// 4. With `-keep=copy` and no names, the source seems to have been promoted while this datacenter
///    ran an older version of Tribune. Rows that the source has created since then look like rows
///    that were deleted here, so the operator must select rows explicitly.
///
/// After that, fails if a name matches no conflict, or if only revoked tokens were selected.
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
    let selects_all = has_wildcard || names.is_empty();
    // With `-keep=copy`, the operator overwrites rows of the source datacenter with ours. Naming no
    // rows selects them all, but may be an oversight, so extra checks then guard the source's data.
    // Selecting all rows explicitly, with `*`, skips those checks.
    let guards_source = settlement.keep == Side::Copy && names.is_empty();
    // The loop below skips tokens that were revoked here, because taking the source datacenter's
    // version would make them valid again. This error tells the operator so, but only if no other
    // conflicting row was selected.
    let mut skipped_token_error = None;

    for (scope, stream) in copies.streams() {
        let is_source_unrecognized = guards_source && may_be_promoted_early(context.view, scope);
        for (id, conflict) in copies.conflicts(scope) {
            // The operator's request may refer to a row either as `kind/name` or just by its name.
            // Accept both.
            let row_label = label(context, id, conflict);
            let (_, row_name) = kind_and_name(context.view, id, conflict);
            let is_named = names.contains(&row_label) || names.contains(&row_name);
            if !selects_all && !is_named {
                continue;
            }
            if let Some(need) = need(id, Access::Write) {
                permissions.require(need)?;
            }

            if settlement.keep == Side::Source && awaits_primary(copies, conflict) {
                let refusal = SettleError::Revoked(row_label);
                if is_named {
                    return Err(refusal);
                }
                skipped_token_error = Some(refusal);
                continue;
            }
            if guards_source && is_deleted_by_source(context, id, conflict) {
                return Err(SettleError::Deleted(row_label));
            }
            if is_source_unrecognized {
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

/// Returns true if the conflict over the row `id` arose because the source datacenter deleted the
/// row, and replication then deleted it here too.
fn is_deleted_by_source(context: ServerContext<'_>, id: &RowId, conflict: &Conflict) -> bool {
    stored_side(conflict) == Side::Source && context.view.copied_row(id).is_none()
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

/// Finds the policies and roles that the primary datacenter would lack, or have in a different
/// version, if we wrote a token or role with these `grants` to it. `chosen` holds the rows that the
/// operator has selected to write there too. The policies of roles are searched as well. Each
/// result has the form `kind/name`.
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
        // Skip a linked policy or role if the primary will have the same version as we do. Either
        // replication has already overwritten our version with the primary's (`Replaced`), or the
        // operator has chosen to write ours to the primary.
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

/// Before our rows in `chosen` are written to the source datacenter, checks that a third
/// datacenter, `peer`, has not replicated further than we have.
///
/// `head.lineage` lists the writes that `peer` has seen, by *epoch*: a part of some cluster's log
/// between two elections or restores. An *era* spans the epochs between restores or recoveries.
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
    // This function checks whether `peer`, a third datacenter, may have newer versions of our rows.
    // If it has no writes in common with us, its data is unrelated to ours, so it has none.
    if !head.lineage.is_related_to(&seen_here) {
        return Ok(());
    }
    let current_epoch = copies
        .streams()
        .get(scope)
        .and_then(|stream| stream.cursor)
        .map(|cursor| cursor.epoch);

    for epoch in head.lineage.epochs_beyond(&seen_here) {
        // `peer` has writes that we lack in this epoch (a stretch of one cluster's log between
        // elections or restores). That is no error if we are still replicating this epoch, because
        // its writes have just not reached us yet.
        if Some(epoch) == current_epoch {
            continue;
        }
        // We are about to write our versions of the rows in `chosen` to the source datacenter. But
        // `peer`, a third datacenter, has writes in `epoch` that we lack, so our versions may be
        // outdated. If `peer` replicated those writes from another datacenter, they may concern any
        // replicated row, so fail.
        //
        // If `peer` made those writes itself, we count them only against rows that we got from the
        // same part of its log. So fail if our version of a chosen row was written in `era`, the
        // period between restores or recoveries that contains `epoch`.
        let era = Era::of(epoch);
        let is_written_by_peer = head.has_era(era);
        if !is_written_by_peer || has_row_from_era(context, scope, chosen, era) {
            return Err(SettleError::Behind(peer.to_owned()));
        }
    }
    Ok(())
}

/// Returns true if our version of a row in `chosen` was last written during `era`, a period between
/// two restores or recoveries of one cluster.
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

/// Checks that writing our rows in `chosen` to the datacenter `source` would not undo a newer
/// change.
///
/// # Errors
/// Fails if `source` once received our version of a row by replication, and has changed or deleted
/// the row since. That can happen if `source` was a secondary before it was promoted to primary.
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
        // If our version of the row and the source datacenter's name the same `write` as their last
        // change, then the source has no newer change that we could overwrite. The two can still
        // differ, because a snapshot restore merges an ACL token that is in use with the snapshot's
        // version, and does not record that as a write.
        let has_same_version = stored_side(conflict) == Side::Copy
            && conflict
                .other
                .as_ref()
                .is_some_and(|other| other.version.changed == write);
        let is_written_by_source = head.is_own(write);
        let was_replicated_there = !is_written_by_source && head.lineage.knows(id, write);
        if !has_same_version && was_replicated_there {
            return Err(SettleError::Superseded(
                source.to_owned(),
                label(context, id, conflict),
            ));
        }
    }
    Ok(())
}

/// Checks that no remaining token or role links to a policy or role that `-keep=source` would
/// delete. Such a link can only be in a row that differs from the primary's, or in a local token,
/// which is never replicated.
///
/// # Errors
/// Fails if a local token, or a row whose conflict stays unresolved, has such a link.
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

/// An operator can resolve replication conflicts by resetting the rows in `chosen` to the primary
/// datacenter's state. That deletes the ones that exist only here. Returns the `kind/name` of the
/// first policy or role in `grants` that would be deleted in this way.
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
/// row or never had it. If replication has overwritten our version, it is taken from `conflict`,
/// where it was saved.
fn local_version(
    context: ServerContext<'_>,
    id: &RowId,
    conflict: &Conflict,
) -> Option<VersionedRow> {
    match stored_side(conflict) {
        Side::Copy => context.view.copied_row(id),
        Side::Source => conflict.other.clone(),
    }
}

/// Returns whose version of a conflicting row is stored in this datacenter's tables. The version of
/// the opposite side is in `conflict.other`.
fn stored_side(conflict: &Conflict) -> Side {
    match conflict.kind {
        ConflictKind::Replaced => Side::Source,
        _ => Side::Copy,
    }
}

/// Returns `kind/name`, which is how an operator refers to a row when resolving its replication
/// conflict.
fn label(context: ServerContext<'_>, id: &RowId, conflict: &Conflict) -> String {
    let (kind, name) = kind_and_name(context.view, id, conflict);
    format!("{kind}/{name}")
}

/// Returns the commands that write our versions of the rows in `chosen` to the datacenter that we
/// replicate from. They are needed when an operator resolves replication conflicts in favour of our
/// versions, and are sent with that operator's token.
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

/// When an operator resolves replication conflicts in favour of our rows, we write those rows to
/// the datacenter that we replicate from. These are the stages of that write, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WriteStage {
    DeleteOtherRows,
    StoreRows,
    DeleteTokens,
}

/// Builds the command for the datacenter that we replicate from, after an operator has resolved
/// conflicts in favour of our versions. The command stores each row in `batch`, and deletes the ids
/// whose row is `None`.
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

/// Returns `row`, with part of its id added to its name if it is a policy or role whose name is
/// taken. The primary would reject such a name. Tokens link to the row by id, so they keep working.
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
    // The primary datacenter rejects a policy or role whose name is already in use there. We have
    // replicated the primary's rows, so we can look for such a clash in our own tables.
    let name_holder = context.view.acl().conflicting_row(acl_row);
    // Another policy or role may have this name in the primary. That is no clash if the operator
    // has selected that row too (it is in `chosen`), because the primary will then delete it, or
    // replace it with our version.
    let is_name_free =
        name_holder.is_none_or(|holder| chosen.contains(&RowId::acl(holder.kind(), &holder.id)));
    if is_name_free {
        return row.clone();
    }
    // The name is taken, so return a renamed copy of the row. `renamed_copy` adds the end of the
    // row's id to the name, which lets the primary keep both rows.
    renamed_copy(acl_row)
}

/// Checks that the primary's configuration entries will still be valid once our versions of those
/// in `chosen` are written there.
///
/// # Errors
/// Fails if the primary would refuse an ordinary write of one of those entries.
pub fn check_entries(
    context: ServerContext<'_>,
    chosen: &BTreeSet<RowId>,
) -> Result<(), SettleError> {
    // The operator wants to write our versions of the entries in `chosen` to the primary
    // datacenter. Build the set of entries that the primary would then have, so that we can
    // validate it.
    let mut entries = context.view.entries().clone();
    let mut adopted = Vec::new();
    for (id, conflict) in context.view.copies().conflicts(&CopyScope::Entries) {
        let RowId::Entry(key) = id else { continue };
        // This entry has two conflicting versions, ours and the primary's. `entries` holds the one
        // that is in use here, and the conflict record holds the second. Swap them if the second is
        // the one that the primary would end up with.
        let is_chosen = chosen.contains(id);
        let winner = if is_chosen { Side::Copy } else { Side::Source };
        if winner != stored_side(conflict) {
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
        // Leave this conflict unresolved if it is about a login token that we have revoked, but
        // that the primary datacenter has yet to delete. Resolving it in the primary's favour would
        // make the token valid here again.
        if awaits_primary(context.view.copies(), conflict) {
            continue;
        }
        match (conflict.kind, keep, &conflict.other) {
            // Replication has already overwritten our row, and the conflict record is only a backup
            // of our old version. To resolve this conflict, it is enough to delete the record.
            (ConflictKind::Replaced, ..) => {}
            (_, Side::Copy, _) => continue,
            (_, Side::Source, None) => changes.push(RowChange::Delete(id.clone())),
            (_, Side::Source, Some(source_row)) => {
                changes.push(RowChange::Put(source_row.row.clone(), source_row.version))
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
