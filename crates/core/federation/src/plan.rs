//! Turns an answer from a source into the changes that a copy must store. The work grows with the
//! size of the answer, not with the number of rows in the copy.
//!
//! The copy is the rows of one scope (ACLs, configuration entries or a key prefix) that this
//! datacenter replicates from another one, its source. A variable `copy` is one of those rows. A
//! lineage records which writes a datacenter has seen. A conflict records, for an operator, that a
//! row differs. Its field `other` is the source's row, or ours if that was `Replaced`.
//!
//! `CopyPlan::new` pairs each row with its state in the source. For each pair, `Planner` then
//! follows the source, keeps the local row and records a conflict, or merges the two.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tribune_ordering::{CollectOrdered, Order};
use tribune_sorted::SortedSet;
use tribune_state::acl::{ANONYMOUS_ID, AclKind, AclRow, Details};
use tribune_state::backup::tokens::kept_name;
use tribune_state::level::LEVEL_EXPIRY;
use tribune_state::replication::{
    Conflict, ConflictKind, CopiedRow, CopyProgress, CopyScope, IntentionId, Lineage, RowChange,
    RowId, RowVersion, SourceChanges, SourceHead, VersionedRow,
};
use tribune_state::secret::HIDDEN;

use crate::verdict::{Comparison, RowPair, SourceRelation, SourceState, Verdict, conflict};
use crate::{CopyError, ServerContext, logins, rolling_upgrade};

/// The changes that this datacenter must store after one response from the datacenter that it
/// replicates from (the source).
#[derive(Debug, Default)]
pub(crate) struct CopyPlan {
    pub rows: Vec<RowChange>,
    /// The changes to make to the conflict records, which tell an operator that a row differs from
    /// the source datacenter's. `Some` stores a record for the row, and `None` deletes the row's
    /// record. The records of rows that are not in this map stay as they are.
    pub conflicts: BTreeMap<RowId, Option<Conflict>>,
    /// True if a new write from the other datacenter is not applied, because this datacenter keeps
    /// its conflicting version of the row.
    pub skips_writes: bool,
    /// The other datacenter's version vectors, which summarize the writes that it has. When `rows`
    /// are stored, these vectors are merged into ours, to record that we have those writes too.
    ///
    /// This is `None` if the other datacenter has no write history in common with us, because it
    /// has lost its data or is an unrelated cluster.
    pub learned: Option<Lineage>,
}

impl CopyPlan {
    /// Compares the local rows with a response from the datacenter `source`, and works out what to
    /// store.
    ///
    /// # Errors
    /// Fails if the response hides the secrets of tokens that must be replicated.
    pub fn new(
        context: ServerContext<'_>,
        scope: &CopyScope,
        source: &str,
        answer: &SourceChanges,
    ) -> Result<CopyPlan, CopyError> {
        let relation = source_relation(context, scope, source, answer);
        let seen_by_copy = context.view.copies().seen(scope);
        let deleted_method_tokens =
            logins::tokens_of_methods_deleted_there(context, &seen_by_copy, answer);
        let source_states = source_states(context, scope, &deleted_method_tokens, answer);
        let comparison = Comparison {
            relation,
            copies: context.view.copies(),
            deleted_intentions: deleted_intentions(context, &seen_by_copy, answer),
            seen_by_copy,
            seen_by_source: &answer.head.lineage,
            is_incremental: !answer.is_complete,
        };
        let source_has_copied_from_us = context
            .view
            .copies()
            .written(scope)
            .is_related_to(&answer.head.lineage);

        let mut planner = Planner {
            context,
            comparison,
            source_has_copied_from_us,
            deleted_method_tokens,
            plan: CopyPlan::default(),
        };
        for (id, source_state) in source_states {
            planner.compare(&id, source_state)?;
        }
        let mut plan = planner.plan;
        plan.rename_displaced_rows(context);
        plan.rows.order_by_key(rank);

        // With token replication off, this datacenter stores only some of the tokens. So it must
        // not record that it has replicated all ACL writes, but only those to policies and roles.
        let is_partial = *scope == CopyScope::Access && context.lacks_tokens();
        let learned_scope = if is_partial {
            &CopyScope::Policies
        } else {
            scope
        };
        if relation != SourceRelation::Foreign {
            plan.learned = Some(answer.head.lineage.within(learned_scope));
        }
        Ok(plan)
    }

    /// Returns the changes in the order in which they must be stored, and the replication progress
    /// to record afterwards.
    ///
    /// Conflict records come before the rows, because they preserve the local versions that get
    /// overwritten. No local version is then lost if storing is interrupted.
    pub fn finish(self, head: &SourceHead) -> (Vec<RowChange>, CopyProgress) {
        let (recorded, cleared): (Vec<_>, Vec<_>) = self
            .conflicts
            .into_iter()
            .partition(|(_, conflict)| conflict.is_some());
        let to_change = |(id, conflict)| RowChange::Conflict(id, conflict);
        let changes = recorded
            .into_iter()
            .map(to_change)
            .chain(self.rows)
            .chain(cleared.into_iter().map(to_change))
            .collect();
        let progress = CopyProgress {
            cursor: Some(head.position),
            learned: self.learned,
            upstream: head.upstream.clone(),
        };
        (changes, progress)
    }

    /// Removes from `self.rows` the changes that would overwrite local edits which the other
    /// datacenter never received. Deletions of tokens, policies and roles stay in the list, because
    /// they may revoke access.
    ///
    /// This is for a datacenter that is about to become the primary. A secondary saves an
    /// overwritten edit in a conflict record for the operator. A primary has no conflict records,
    /// so the edit would be lost.
    pub fn spare_own_rows(&mut self, context: ServerContext<'_>) {
        let merged_ids = self.rows.iter().filter_map(|change| match change {
            RowChange::Merge(row, _) => Some(row.id()),
            _ => None,
        });
        let merged_ids = merged_ids.collect_set();
        let count_before = self.rows.len();
        self.rows.retain(|change| match change {
            RowChange::Put(row, _) => {
                !overwrites_local_row(context, &self.conflicts, &merged_ids, row)
            }
            RowChange::Merge(..) => false,
            RowChange::Delete(id @ RowId::Entry(_)) => {
                let records_conflict = matches!(self.conflicts.get(id), Some(Some(_)));
                !records_conflict
            }
            _ => true,
        });
        self.skips_writes |= self.rows.len() < count_before;
    }

    /// Handles replicated ACL rows that have the same name or secret as a different local row.
    /// Names and secrets must be unique, so the two rows cannot both stay as they are.
    ///
    /// A local policy or role is renamed rather than deleted. Tokens link to it by id, so they keep
    /// its rules, including deny rules. A local token is replaced by the replicated token. That is
    /// not reported as a conflict, because clients can still use the same secret.
    fn rename_displaced_rows(&mut self, context: ServerContext<'_>) {
        let mut displaced_rows = Vec::new();
        for change in &self.rows {
            if let RowChange::Put(CopiedRow::Acl(row), _) = change
                && let Some(displaced) = context.view.acl().conflicting_row(row)
            {
                displaced_rows.push(displaced);
            }
        }

        for displaced in displaced_rows {
            let id = RowId::acl(displaced.kind(), &displaced.id);
            let conflict = match self.conflicts.get(&id) {
                Some(planned) => planned.as_ref(),
                None => context.view.copies().conflict(&id),
            };
            let is_kept = conflict.is_some_and(|conflict| conflict.kind != ConflictKind::Replaced);
            if !is_kept {
                continue;
            }
            let Some(local) = context.view.copied_row(&id) else {
                continue;
            };
            if displaced.kind() == AclKind::Token {
                let no_conflict = None;
                self.conflicts.insert(id, no_conflict);
                continue;
            }

            // A replicated row needs the name of our policy or role `id`, so ours must be renamed.
            // `self.rows` may already hold a `RowChange::Confirm` for our row, which would update
            // only the row's version. If so, remove the `Confirm`, and store its version together
            // with the new name in a single change.
            let confirms_row = |change: &mut RowChange| match change {
                RowChange::Confirm(confirmed_id, _) => *confirmed_id == id,
                _ => false,
            };
            // Our policy or role is renamed to free its name for a replicated row. The renamed row
            // is stored with `RowChange::Merge`, although nothing is merged. That variant is for
            // any row that this datacenter has computed itself, rather than received.
            let last_confirmation = self.rows.extract_if(.., confirms_row).last();
            let version = match last_confirmation {
                Some(RowChange::Confirm(_, version)) => version,
                _ => local.version,
            };
            self.rows
                .push(RowChange::Merge(with_kept_name(displaced), version));
        }
    }
}

/// Returns true if storing the replicated `row` would destroy a local edit that the other
/// datacenter never received.
///
/// That can happen in two ways:
///
/// - `row` overwrites the edited row with the same id. `conflicts` then marks that id as
///   `ConflictKind::Replaced`.
/// - `row` has the same name or secret as an edited ACL row with another id, which has to make
///   room. That id is then either marked as `Replaced`, or listed in `merged_ids` because the row
///   is to be renamed.
fn overwrites_local_row(
    context: ServerContext<'_>,
    conflicts: &BTreeMap<RowId, Option<Conflict>>,
    merged_ids: &BTreeSet<RowId>,
    row: &CopiedRow,
) -> bool {
    let is_replaced = |id: &RowId| match conflicts.get(id) {
        Some(Some(conflict)) => conflict.kind == ConflictKind::Replaced,
        _ => false,
    };
    if is_replaced(&row.id()) {
        return true;
    }
    let CopiedRow::Acl(row) = row else {
        return false;
    };
    let Some(displaced) = context.view.acl().conflicting_row(row) else {
        return false;
    };
    let displaced_id = RowId::acl(displaced.kind(), &displaced.id);
    is_replaced(&displaced_id) || merged_ids.contains(&displaced_id)
}

/// Returns a renamed copy of a local policy or role, for when a replicated row has the same name.
/// The new name includes the last eight characters of the row's id.
pub(crate) fn with_kept_name(row: &AclRow) -> CopiedRow {
    let id_suffix = row
        .id
        .get(row.id.len().saturating_sub(8)..)
        .unwrap_or_default();
    CopiedRow::Acl(Arc::new(AclRow {
        name: kept_name(&row.name, id_suffix),
        ..row.clone()
    }))
}

/// Returns the intentions that the source datacenter has deleted, except for the deletions that
/// this datacenter has already seen and applied.
fn deleted_intentions<'a>(
    context: ServerContext<'_>,
    seen: &Lineage,
    answer: &'a SourceChanges,
) -> SortedSet<&'a IntentionId> {
    if answer.deleted_intentions.is_empty() {
        return SortedSet::new();
    }
    let copies = context.view.copies();
    let source_rows = rows_by_id(answer);
    let pending = answer.deleted_intentions.iter().filter(|(id, write)| {
        // The other datacenter reports that it has deleted the intention `id`. Normally, skip the
        // deletion if we have received it before. But if our `service-intentions` entry conflicted
        // with the other datacenter's, we may have kept our entry, and so ignored the deletion. So
        // process the deletion again whenever the other datacenter changes the conflicting entry.
        let entry = RowId::Entry(id.entry.clone());
        let source_version = source_rows.get(&entry).map(|row| row.version);
        let has_conflict_changed = copies.conflict(&entry).is_some_and(|conflict| {
            conflict.other.as_ref().map(|other| other.version) != source_version
        });
        has_conflict_changed || !seen.knows(&entry, *write) || !copies.has_deleted(id)
    });
    pending.map(|(id, _)| id).collect()
}

fn rows_by_id(answer: &SourceChanges) -> BTreeMap<RowId, &VersionedRow> {
    answer
        .rows
        .iter()
        .map(|row| (row.row.id(), row))
        .collect_map()
}

/// Returns the sort key of a change. Token deletions come first, and each ACL row comes after the
/// rows that it links to.
fn rank(change: &RowChange) -> (u8, Option<AclKind>) {
    const TOKEN_DELETIONS: u8 = 0;
    const WRITES: u8 = 1;
    const OTHER_CHANGES: u8 = 2;

    match change {
        RowChange::Delete(RowId::Acl(AclKind::Token, _)) => (TOKEN_DELETIONS, None),
        RowChange::Put(CopiedRow::Acl(row), _) => (WRITES, Some(row.kind())),
        RowChange::Put(..) | RowChange::Merge(..) => (WRITES, None),
        _ => (OTHER_CHANGES, None),
    }
}

/// Determines whether the datacenter `source` shares a history of writes with the rows stored here,
/// or is an unrelated cluster.
fn source_relation(
    context: ServerContext<'_>,
    scope: &CopyScope,
    source: &str,
    answer: &SourceChanges,
) -> SourceRelation {
    let copies = context.view.copies();
    let head = &answer.head;
    // A former primary may never have replicated ACL objects or configuration entries, because it
    // wrote them itself. It must not be mistaken for a new datacenter that is replicating for the
    // first time. This does not apply to KV prefixes, which do not belong to the primary.
    let was_primary = !matches!(scope, CopyScope::Keys(_)) && context.was_primary();
    // Find out whether this datacenter is replicating the data in `scope` for the first time.
    // `is_first` is true if the Raft state has no record of an earlier replication, and we did not
    // own the data as a former primary. Older versions of Tribune did not write that record, so
    // `was_copied` looks for other traces that those versions leave behind.
    let is_first = !copies.has_learned(scope) && !was_primary;
    let was_copied = !rolling_upgrade::origins(context.view, scope, source).is_empty();
    let has_never_copied = is_first && !was_copied;

    if head.lineage.is_related_to(&copies.seen(scope)) || has_never_copied {
        SourceRelation::Related
    } else if head.is_restored() {
        SourceRelation::RestoredFromElsewhere(head.position.era())
    } else if is_first && rolling_upgrade::is_origin(context.view, scope, source, &head.origins) {
        // Datacenters normally recognize each other by comparing their histories of replicated
        // writes, and that comparison has failed. Yet our rows did come from the cluster that sent
        // `answer`. They were replicated by an older version of Tribune, which kept no history.
        SourceRelation::Unrecorded
    } else if answer.is_complete && has_all_rows(context, scope, answer) {
        SourceRelation::Related
    } else {
        SourceRelation::Foreign
    }
}

/// Returns true if `answer` contains every local row in `scope` with the same content, apart from
/// locked keys and expired tokens. Replicating from the datacenter that sent it then loses nothing,
/// even if that is a new cluster.
fn has_all_rows(context: ServerContext<'_>, scope: &CopyScope, answer: &SourceChanges) -> bool {
    let source_rows = rows_by_id(answer);
    context.view.copied_rows(scope).all(|local| {
        let is_in_source = source_rows
            .get(&local.row.id())
            .is_some_and(|source_row| has_same_content(context, &local.row, &source_row.row));
        is_in_source || is_locked(&local.row) || has_expired(context, &local.row)
    })
}

/// Compares a local row with the source's row, in which the secret of a token may be hidden.
fn has_same_content(context: ServerContext<'_>, local: &CopiedRow, source_row: &CopiedRow) -> bool {
    match with_secret(context, source_row) {
        Some(source_row) => local.has_content_of(&source_row),
        None => local.has_content_of(source_row),
    }
}

/// Returns the rows to compare, each with its state in the datacenter that sent `answer`. If
/// `answer` lists all rows instead of only the changes, a local row that it does not mention is
/// returned as `Absent`.
fn source_states<'a>(
    context: ServerContext<'_>,
    scope: &CopyScope,
    deleted_method_tokens: &BTreeSet<RowId>,
    answer: &'a SourceChanges,
) -> BTreeMap<RowId, SourceState<'a>> {
    // The order of the insertions into `states` matters: if a row is inserted twice, the later
    // state wins.
    let mut states = BTreeMap::new();
    if answer.is_complete {
        let local_ids = context.view.copied_rows(scope).map(|local| local.row.id());
        let conflict_ids = context
            .view
            .copies()
            .conflicts(scope)
            .map(|(id, _)| id.clone());
        states.extend(
            local_ids
                .chain(conflict_ids)
                .map(|id| (id, SourceState::Absent)),
        );
    }
    let only_here = deleted_method_tokens
        .iter()
        .filter(|id| context.view.copies().is_only_here(id));
    states.extend(only_here.map(|id| (id.clone(), SourceState::Absent)));
    states.extend(
        answer
            .deleted
            .iter()
            .map(|(id, write)| (id.clone(), SourceState::Deleted(*write))),
    );
    states.extend(
        answer
            .rows
            .iter()
            .map(|row| (row.row.id(), SourceState::Present(row))),
    );
    states.retain(|id, _| scope.has(id));
    states
}

/// Compares another datacenter's rows with the local ones, one at a time, and collects the changes
/// that replication must store.
struct Planner<'a> {
    context: ServerContext<'a>,
    comparison: Comparison<'a>,
    /// True if the datacenter that we replicate from has, in the past, replicated writes from us.
    /// That is the case if we used to be its primary, for example.
    source_has_copied_from_us: bool,
    /// The tokens stored here whose auth method the primary datacenter has deleted.
    deleted_method_tokens: BTreeSet<RowId>,
    plan: CopyPlan,
}

impl Planner<'_> {
    /// Compares one local row with its state in the source datacenter, and adds the needed changes
    /// to `self.plan`. Special cases, such as revoked, local or expired tokens, are handled here.
    /// The rest is left to `decide`.
    fn compare(&mut self, id: &RowId, source: SourceState<'_>) -> Result<(), CopyError> {
        let context = self.context;
        let copy = self.context.view.copied_row(id);
        if copy.is_none() && self.awaits_revocation(id, source) {
            if let SourceState::Present(source_row) = source
                && !has_hidden_secret(&source_row.row)
            {
                let has_copy = false;
                self.record_conflict(id, has_copy, Some(source_row));
            }
            return Ok(());
        }
        let SourceState::Present(source_row) = source else {
            self.decide(id, copy.as_ref(), source);
            return Ok(());
        };

        // Without token replication, a token is fetched from the primary only when a client uses it
        // in this datacenter.
        let is_unused_token =
            matches!(id, RowId::Acl(AclKind::Token, _)) && context.lacks_tokens() && copy.is_none();
        // A token that is local to this datacenter is never overwritten by a replicated token with
        // the same accessor.
        let is_local_token = matches!(id, RowId::Acl(kind, id)
            if copy.is_none() && context.view.acl().get(*kind, id).is_some());
        // We do not have this token, and by our clock it has expired. If we have replicated this
        // version of the token before, it has since been removed here, so do not store it again. If
        // the token is new to us, store it anyway. Our clock may be wrong, and the primary
        // datacenter will not send the token a second time.
        let has_expired_here = copy.is_none()
            && has_expired(context, &source_row.row)
            && !self.comparison.is_new(id, source_row);

        // The first branch skips rows that must not be replicated. Every other branch calls
        // `decide`, which compares our row with the source datacenter's row.
        //
        // Tokens need special care. An expired token that we have already removed is treated as
        // absent from the source. If the source sent a token without its secret, we fill in the
        // secret from our own copy of the token, or fail if we are meant to replicate all tokens.
        if is_unused_token || is_local_token || is_locked(&source_row.row) {
            self.clear_conflict(id);
        } else if has_expired_here {
            self.decide(id, copy.as_ref(), SourceState::Absent);
        } else if !has_hidden_secret(&source_row.row) {
            self.decide(id, copy.as_ref(), source);
        } else if !context.lacks_tokens() {
            return Err(CopyError::HiddenSecrets);
        } else if let Some(row) = with_secret(context, &source_row.row) {
            let completed_row = VersionedRow { row, ..*source_row };
            self.decide(id, copy.as_ref(), SourceState::Present(&completed_row));
        } else {
            // The primary datacenter's token has the same accessor id as ours, but was created at a
            // different time. So the primary has deleted our token and reused the id. Treat this as
            // a deletion. The new token is fetched when a client uses it.
            self.decide(
                id,
                copy.as_ref(),
                SourceState::Deleted(source_row.version.created),
            );
        }
        Ok(())
    }

    /// Returns true for a login token that was revoked here, until the primary datacenter reports
    /// that it has deleted the token. It is not enough that the primary lacks the token, because
    /// another secondary may still have it.
    fn awaits_revocation(&self, id: &RowId, source: SourceState<'_>) -> bool {
        let copies = self.context.view.copies();
        match source {
            SourceState::Present(source_row) => logins::was_revoked_here(copies, source_row),
            SourceState::Absent => copies
                .conflict(id)
                .is_some_and(|conflict| logins::awaits_primary(copies, conflict)),
            SourceState::Deleted(_) => false,
        }
    }

    /// Decides whether one row takes the source datacenter's version, keeps the local one, or
    /// merges the two. Adds the resulting changes to `self.plan`.
    fn decide(&mut self, id: &RowId, copy: Option<&VersionedRow>, source: SourceState<'_>) {
        let source_row = if let SourceState::Present(source_row) = source {
            Some(source_row)
        } else {
            None
        };
        let open_conflict = self
            .context
            .view
            .copies()
            .conflict(id)
            .filter(|conflict| conflict.kind != ConflictKind::Replaced);

        // Decide whether the source datacenter's row replaces ours. The first three arms handle
        // cases in which our row's content stays as it is. The fourth handles rows that may always
        // be replaced, such as an anonymous token that grants nothing. For all other rows,
        // `verdict` uses the write history to check whether replacing our row would lose a local
        // edit.
        let verdict = match (copy, source_row) {
            (None, None) => Verdict::Follow,
            (Some(copy), Some(source_row)) if copy.row.has_content_of(&source_row.row) => {
                let is_foreign = self.comparison.relation == SourceRelation::Foreign;
                if copy.version != source_row.version && !is_foreign {
                    self.plan
                        .rows
                        .push(RowChange::Confirm(id.clone(), source_row.version));
                }
                return self.clear_conflict(id);
            }
            // Replication leaves a key alone while a session in this datacenter has locked it. The
            // key is compared with the source datacenter's again once it is unlocked.
            (Some(copy), _) if is_locked(&copy.row) => return self.clear_conflict(id),
            _ if self.is_dispensable(id, copy, source_row) => Verdict::Follow,
            _ => self.comparison.verdict(&RowPair {
                id,
                copy,
                source,
                open_conflict,
            }),
        };

        // If the `match` below discards our version of the row, that version is saved in a conflict
        // record, so that the operator can see what was lost. `unreported` is the version to save.
        // It is `None` if the operator has already been told about a conflict for this row.
        let unreported = if open_conflict.is_some() { None } else { copy };
        match verdict {
            Verdict::Follow => self.follow(id, copy, source_row, None),
            // Make our row match the source datacenter's. That may discard a local edit, so also
            // save our old row in a conflict record for the operator to review.
            Verdict::Overrule => self.follow(id, copy, source_row, copy.cloned()),
            // The primary datacenter never had this token, but has deleted the auth method that
            // issued it. So delete the token too.
            Verdict::Keep if source_row.is_none() && self.deleted_method_tokens.contains(id) => {
                self.follow(id, copy, None, unreported.cloned());
            }
            Verdict::Keep => self.keep(id, copy, source_row),
            Verdict::Merge(merged) => {
                let merged = merged.map(|entry| CopiedRow::Entry(Arc::new(entry)));
                if equals_side(merged.as_ref(), source_row) {
                    self.follow(id, copy, source_row, unreported.cloned());
                } else if equals_side(merged.as_ref(), copy) {
                    self.keep(id, copy, source_row);
                } else {
                    self.store_merged(id, copy, source_row, merged);
                }
            }
        }
    }

    /// Adds a change that stores `merged`, a combination of the local row and the other
    /// datacenter's row. Also records a conflict for the operator, because the result equals
    /// neither.
    ///
    /// If the merge left the row empty, `merged` is `None` and the row is deleted.
    fn store_merged(
        &mut self,
        id: &RowId,
        copy: Option<&VersionedRow>,
        source_row: Option<&VersionedRow>,
        merged: Option<CopiedRow>,
    ) {
        let has_copy = merged.is_some();
        self.record_conflict(id, has_copy, source_row);
        let change = match (merged, copy.or(source_row)) {
            (Some(row), Some(base)) => RowChange::Merge(row, self.branch_off(base, source_row)),
            _ => RowChange::Delete(id.clone()),
        };
        self.plan.rows.push(change);
    }

    /// Returns true in the special cases where we accept the other datacenter's state of a row
    /// without comparing versions or reporting a conflict. In these cases, nothing of value can be
    /// lost here. For example, our anonymous token may be overwritten if it grants nothing.
    fn is_dispensable(
        &self,
        id: &RowId,
        copy: Option<&VersionedRow>,
        source_row: Option<&VersionedRow>,
    ) -> bool {
        let context = self.context;
        let is_foreign = self.comparison.relation == SourceRelation::Foreign;

        let Some(copy) = copy else {
            // Normally, replication does not bring back a token that was deleted here. Our own
            // replication token is an exception: the primary datacenter has just accepted it, so it
            // must be valid.
            let Some(CopiedRow::Acl(row)) = source_row.map(|source_row| &source_row.row) else {
                return false;
            };
            return !is_foreign && has_secret(row, context.token().expose());
        };

        if source_row.is_none() && has_expired(context, &copy.row) {
            // This token has expired, and the primary datacenter no longer has it. Replication
            // deletes it only while the cluster's format version is below `LEVEL_EXPIRY`. From that
            // version on, the `RemoveExpired` command does.
            return context.view.system().level < LEVEL_EXPIRY;
        }
        let CopiedRow::Acl(row) = &copy.row else {
            return false;
        };

        if source_row.is_none() {
            // The primary datacenter does not have this ACL row. Check whether the row is the token
            // that this datacenter created from its own `initial_management` setting. Only the
            // primary's `initial_management` token should be valid, so a secondary deletes its own
            // during its first replication.
            //
            // After the first replication, any token with the `initial_management` secret was
            // received from a primary, so it is not deleted here.
            let is_first_copy =
                !context.was_primary() && !context.view.copies().has_learned(&CopyScope::Access);
            return is_first_copy
                && has_secret(row, context.settings.initial_management.expose())
                && self.is_local_write(id, copy);
        }

        // Every cluster starts with its own anonymous token. If ours grants nothing, the primary
        // datacenter's anonymous token may replace it.
        row.id == ANONYMOUS_ID
            && row.grants().is_empty()
            && self.is_local_write(id, copy)
            && !is_foreign
    }

    /// Returns true if the ACL row `copy` was last written in this datacenter, and the primary
    /// cannot have received that write. The primary could have received it if the roles were once
    /// reversed, so this is false if the primary has ever replicated from this datacenter.
    fn is_local_write(&self, id: &RowId, copy: &VersionedRow) -> bool {
        let written = self.context.view.copies().written(&CopyScope::Access);
        !self.source_has_copied_from_us && written.knows(id, copy.version.changed)
    }

    /// Adds a change that overwrites or deletes the local row, so that it matches the other
    /// datacenter.
    ///
    /// If this discards a local edit, pass the edited row as `replaced`. It is then saved as a
    /// conflict for an operator to review.
    fn follow(
        &mut self,
        id: &RowId,
        copy: Option<&VersionedRow>,
        source_row: Option<&VersionedRow>,
        replaced: Option<VersionedRow>,
    ) {
        if let Some(source_row) = source_row {
            self.plan
                .rows
                .push(RowChange::Put(source_row.row.clone(), source_row.version));
        } else if copy.is_some() {
            self.plan.rows.push(RowChange::Delete(id.clone()));
        }
        let conflict = replaced.map(|row| Conflict {
            kind: ConflictKind::Replaced,
            other: Some(row),
        });
        self.set_conflict(id, conflict);
    }

    /// Keeps the local row instead of taking the other datacenter's, and records the difference as
    /// a conflict for an operator to resolve.
    fn keep(&mut self, id: &RowId, copy: Option<&VersionedRow>, source_row: Option<&VersionedRow>) {
        self.record_conflict(id, copy.is_some(), source_row);
        let Some(copy) = copy else { return };
        let version = self.branch_off(copy, source_row);
        if version != copy.version {
            self.plan.rows.push(RowChange::Confirm(id.clone(), version));
        }
    }

    /// Returns the version to store with a local row when we keep that row and reject the other
    /// datacenter's.
    ///
    /// The rejected write is still added to our version vector, as if we had applied it. Other
    /// datacenters would conclude that our row was written afterwards and supersedes the rejected
    /// write. To prevent this, the version gets a new random number in its `branch` field. A
    /// datacenter whose row has a different number does not draw that conclusion.
    fn branch_off(&self, kept: &VersionedRow, source_row: Option<&VersionedRow>) -> RowVersion {
        let branch = kept.version.branch;
        let Comparison {
            relation,
            seen_by_copy,
            seen_by_source,
            ..
        } = &self.comparison;
        let needs_new_branch = match source_row {
            // When a datacenter keeps its own row instead of applying a replicated write, it gives
            // the row a new random `branch` number. This tells other datacenters that the two rows
            // have diverged. Here, both rows still have the same number. If `source_row` is a write
            // that we have not received before, the rows diverge at this point, so ours needs a new
            // number.
            Some(source_row) if source_row.version.branch == branch => {
                self.comparison.is_new(&kept.row.id(), source_row)
            }
            // Our version vector lists every write that we have received, even one that we did not
            // apply. When we skip a write to a row, we give our row a new random `branch` number.
            // Another datacenter then sees that the numbers differ, and does not assume that our
            // row includes its write.
            //
            // In this arm, the other datacenter's row is missing or has a different number, so we
            // cannot tell whether we are skipping a write. To be safe, pick a new number if ours is
            // still 0. Also pick one if the other datacenter knows of writes that we do not,
            // because one of them could be a third datacenter's change to this row.
            _ => {
                let learns_writes = *relation != SourceRelation::Foreign
                    && seen_by_source.epochs_beyond(seen_by_copy).next().is_some();
                let has_branched = branch != 0;
                !has_branched || learns_writes
            }
        };
        let branch = if needs_new_branch {
            // A random `branch` number marks our row as having diverged from the same row in other
            // datacenters. Avoid 0, which means that the row has never diverged.
            self.context.random.max(1)
        } else {
            branch
        };
        RowVersion {
            branch,
            ..kept.version
        }
    }

    /// Reports to the operator that the row `id` differs between this datacenter and the one that
    /// it replicates from. The conflict record is added to `self.plan`, the list of changes to be
    /// stored. `has_copy` is true if the row will exist in this datacenter after those changes.
    fn record_conflict(&mut self, id: &RowId, has_copy: bool, source_row: Option<&VersionedRow>) {
        if source_row.is_some_and(|source_row| self.comparison.is_new(id, source_row)) {
            self.plan.skips_writes = true;
        }
        self.set_conflict(id, Some(conflict(has_copy, source_row)));
    }

    fn clear_conflict(&mut self, id: &RowId) {
        self.set_conflict(id, None);
    }

    /// Plans to store or remove the record that a row differs from the source datacenter's. A
    /// record of an overwritten local version (`Replaced`) is never removed here, because an
    /// operator must see it first.
    fn set_conflict(&mut self, id: &RowId, new: Option<Conflict>) {
        let old = self.context.view.copies().conflict(id);
        let must_keep_old =
            new.is_none() && old.is_some_and(|old| old.kind == ConflictKind::Replaced);
        if !must_keep_old && old != new.as_ref() {
            self.plan.conflicts.insert(id.clone(), new);
        }
    }
}

/// Returns true if `merged`, the result of merging a local row with a replicated one, has the same
/// content as `side`, which is one of those two rows. Two absent rows count as equal.
fn equals_side(merged: Option<&CopiedRow>, side: Option<&VersionedRow>) -> bool {
    match (merged, side) {
        (Some(merged), Some(side)) => merged.has_content_of(&side.row),
        (None, None) => true,
        _ => false,
    }
}

fn has_secret(row: &AclRow, secret: &str) -> bool {
    row.token()
        .is_some_and(|token| token.secret.expose() == secret)
}

pub(crate) fn is_locked(row: &CopiedRow) -> bool {
    matches!(row, CopiedRow::Key(row) if row.session().is_some())
}

pub(crate) fn has_expired(context: ServerContext<'_>, row: &CopiedRow) -> bool {
    matches!(row, CopiedRow::Acl(row) if row.has_expired(context.wall_ms))
}

pub(crate) fn has_hidden_secret(row: &CopiedRow) -> bool {
    let CopiedRow::Acl(row) = row else {
        return false;
    };
    has_secret(row, HIDDEN)
}

/// Takes a token that the primary datacenter sent with its secret redacted, and fills in the secret
/// from the same token stored here. Returns `None` if the secret is not redacted, or if the token
/// is not stored here.
pub(crate) fn with_secret(context: ServerContext<'_>, row: &CopiedRow) -> Option<CopiedRow> {
    if !has_hidden_secret(row) {
        return None;
    }
    let CopiedRow::Acl(row) = row else {
        return None;
    };
    let local = context.view.acl().get(AclKind::Token, &row.id)?;
    let mut row = AclRow::clone(row);
    let (Details::Token(token), Some(local_token)) = (&mut row.details, local.token()) else {
        return None;
    };
    // Another creation time means that the accessor has been reused for a different token.
    if token.created_ms != local_token.created_ms && row.id != ANONYMOUS_ID {
        return None;
    }
    token.secret = local_token.secret.clone();
    Some(CopiedRow::Acl(Arc::new(row)))
}
