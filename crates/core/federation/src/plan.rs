//! Turns an answer from a *source* datacenter into the changes that this one must store for a
//! *scope* (ACLs, entries or a key prefix). The work grows with the answer, not with our rows.
//!
//! `CopyPlan::new` passes each local row (`copy`) and its state in the source through `Planner`:
//! 1. `compare` sets aside revoked, local and expired tokens, and fills in redacted secrets.
//! 2. `decide` chooses a `Verdict`: follow the source, keep our row, or merge the two.
//! 3. `carry_out` plans the changes, and a conflict record for the operator if rows still differ.
//!
//! `rename_displaced_rows` then resolves clashes of names between different rows. A *lineage* lists
//! writes: `seen` those that we made or replicated, and `written` only those that we made.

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
    /// The changes to rows. `Put` stores a row from the source, `Merge` stores a row that was
    /// computed here (merged or renamed), and `Confirm` changes only a row's version.
    pub rows: Vec<RowChange>,
    /// The changes to make to the conflict records, which tell an operator that a row differs from
    /// the source datacenter's. `Some` stores a record for the row, and `None` deletes the row's
    /// record. The records of rows that are not in this map stay as they are.
    pub conflicts: BTreeMap<RowId, Option<Conflict>>,
    /// True if the response contains a new version of some row that we do not store, because we
    /// keep our own conflicting version. A datacenter that is becoming the primary checks this, so
    /// that it does not claim to have all of the source's writes.
    pub skips_writes: bool,
    /// The source's lineage, which summarizes the writes that it has. When `rows` are stored, it is
    /// merged into ours, to record that we have those writes too.
    ///
    /// This is `None` if the source has no write history in common with us, because it has lost its
    /// data or is an unrelated cluster.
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

        // With token replication off, we store only some of the tokens, so record only the writes
        // to policies and roles as learned. Otherwise, a token that we never fetched would later
        // look like one that we had received and deleted.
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
    /// datacenter never received. Deletions of tokens, policies and roles are applied even over a
    /// local edit, because they may revoke access.
    ///
    /// Call this when fetching the last changes before this datacenter becomes the primary.
    /// Ordinary replication saves an overwritten edit in a conflict record for the operator. A
    /// primary keeps no conflict records, so the edit would be lost.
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
                planned_conflict(&self.conflicts, id).is_none()
            }
            _ => true,
        });
        self.skips_writes |= self.rows.len() < count_before;
    }

    /// Handles replicated ACL rows that have the same name or secret as a different local row,
    /// which replication would otherwise keep. Names and secrets must be unique, so the two rows
    /// cannot both stay as they are.
    ///
    /// Such a local policy or role is renamed rather than deleted. Tokens link to it by id, so they
    /// keep its rules, including deny rules.
    ///
    /// Such a local token is replaced by the replicated token with the same secret. Its clients
    /// keep working, with the permissions of the replicated token, so the operator is not asked to
    /// resolve a conflict.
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
            if !self.keeps_local_row(context, &id) {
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

            // Rename the local row, to free its name for the replicated row. The change that
            // renames it also stores its `RowVersion`. If the plan already updates that version,
            // move the update into this change, which would otherwise put the old version back.
            let version = self.take_planned_version(&id).unwrap_or(local.version);
            self.rows
                .push(RowChange::Merge(renamed_copy(displaced), version));
        }
    }

    /// Returns true if, after the changes in `self` are stored, this datacenter will still hold its
    /// own version of the row `id`, in conflict with the datacenter that it replicates from.
    fn keeps_local_row(&self, context: ServerContext<'_>, id: &RowId) -> bool {
        let conflict = match self.conflicts.get(id) {
            Some(planned) => planned.as_ref(),
            None => context.view.copies().conflict(id),
        };
        conflict.is_some_and(|conflict| conflict.kind != ConflictKind::Replaced)
    }

    /// Removes the pending changes that would only update the `RowVersion` of the row `id`, and
    /// returns the last of those versions. The caller is about to rename the row, and stores that
    /// version together with the new name.
    fn take_planned_version(&mut self, id: &RowId) -> Option<RowVersion> {
        let sets_version = |change: &mut RowChange| match change {
            RowChange::Confirm(confirmed_id, _) => *confirmed_id == *id,
            _ => false,
        };
        match self.rows.extract_if(.., sets_version).last() {
            Some(RowChange::Confirm(_, version)) => Some(version),
            _ => None,
        }
    }
}

/// Looks up the row `id` in `conflicts`, the pending updates to the records of replication
/// conflicts. Returns `None` if the row has no update, or if the update deletes its record.
fn planned_conflict<'a>(
    conflicts: &'a BTreeMap<RowId, Option<Conflict>>,
    id: &RowId,
) -> Option<&'a Conflict> {
    conflicts.get(id)?.as_ref()
}

/// Returns true if storing the replicated `row` would overwrite or alter a row that was edited
/// locally, without the source having received the edit.
///
/// That can happen in two ways:
///
/// - The local row has the same id as `row`. `conflicts` then marks it as `ConflictKind::Replaced`.
/// - The local row is an ACL object with another id, but with the same name or secret as `row`.
///   Names and secrets must be unique, so the local row would be either replaced (also marked in
///   `conflicts`) or renamed (listed in `merged_ids`).
fn overwrites_local_row(
    context: ServerContext<'_>,
    conflicts: &BTreeMap<RowId, Option<Conflict>>,
    merged_ids: &BTreeSet<RowId>,
    row: &CopiedRow,
) -> bool {
    let is_replaced = |id: &RowId| {
        planned_conflict(conflicts, id)
            .is_some_and(|conflict| conflict.kind == ConflictKind::Replaced)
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
pub(crate) fn renamed_copy(row: &AclRow) -> CopiedRow {
    let id_suffix = row
        .id
        .get(row.id.len().saturating_sub(8)..)
        .unwrap_or_default();
    CopiedRow::Acl(Arc::new(AclRow {
        name: kept_name(&row.name, id_suffix),
        ..row.clone()
    }))
}

/// Returns the ids of the intentions that were deleted in the datacenter that we replicate from. An
/// id is left out if we have already applied that deletion here.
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
        // The source's responses can repeat old deletions of intentions, so skip those that we have
        // both received and recorded.
        //
        // The exception is a configuration entry that conflicts with the source's, because we may
        // have kept the deleted intention in our version. When the source changes that entry again,
        // the two versions are merged again, and the merge needs the deletion in order to remove
        // the intention.
        let entry = RowId::Entry(id.entry.clone());
        let source_version = source_rows.get(&entry).map(|row| row.version);
        let has_conflict_changed = copies.conflict(&entry).is_some_and(|conflict| {
            conflict.other.as_ref().map(|other| other.version) != source_version
        });
        let is_applied_here = || seen.knows(&entry, *write) && copies.has_deleted(id);
        has_conflict_changed || !is_applied_here()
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

/// Returns the sort key that decides in which order replicated changes are stored. ACL rows are
/// written in the order of their `AclKind`, so that a policy is stored before the roles and tokens
/// that refer to it.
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
    // A datacenter that has never replicated anything accepts any cluster as its source (see
    // below). A former primary must not do that, because it wrote its ACL objects and configuration
    // entries itself, and an unrelated cluster could overwrite them. KV replication does not depend
    // on which datacenter is the primary.
    let was_primary = !matches!(scope, CopyScope::Keys(_)) && context.was_primary();
    // Before the first replication there is no shared history of writes, so any source must be
    // accepted. Older versions of Tribune recorded no history, but saved an identifier of the
    // source, such as its cluster id. `was_copied` is true if we have one.
    let is_first = !copies.has_learned(scope) && !was_primary;
    let was_copied = !rolling_upgrade::origins(context.view, scope, source).is_empty();
    let has_never_copied = is_first && !was_copied;

    if head.lineage.is_related_to(&copies.seen(scope)) || has_never_copied {
        SourceRelation::Related
    } else if head.is_restored() {
        SourceRelation::RestoredFromElsewhere(head.position.era())
    } else if is_first && rolling_upgrade::is_origin(context.view, scope, source, &head.origins) {
        // An older version of Tribune replicated our rows, and saved an identifier of the cluster
        // that they came from. The answering cluster has that identifier, so it is the same one. We
        // share no history of writes with it only because older versions recorded none.
        SourceRelation::Unrecorded
    } else if answer.is_complete && has_all_rows(context, scope, answer) {
        SourceRelation::Related
    } else {
        SourceRelation::Foreign
    }
}

/// Returns true if `answer` contains every local row in `scope` with the same content. Replicating
/// from the datacenter that sent `answer` then destroys none of our data, so it is safe even if we
/// do not recognize that cluster.
///
/// Locked keys need not match, because replication leaves them alone. Expired tokens need not match
/// either, because they are useless.
fn has_all_rows(context: ServerContext<'_>, scope: &CopyScope, answer: &SourceChanges) -> bool {
    let source_rows = rows_by_id(answer);
    context.view.copied_rows(scope).all(|local| {
        let is_in_source = source_rows
            .get(&local.row.id())
            .is_some_and(|source_row| has_same_content(context, &local.row, &source_row.row));
        is_in_source || is_locked(&local.row) || has_expired(context, &local.row)
    })
}

/// Returns true if `local` has the same content as `source_row`, a row from the datacenter that we
/// replicate from.
///
/// That datacenter redacts the secrets of tokens if our replication token may not read them. A
/// redacted secret is first filled in from our copy of the token, so that it does not count as a
/// difference.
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
    // The last state inserted for a row wins, so the order is `Absent`, `Deleted`, `Present`.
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
        // An expired token that we have replicated before was removed here, so do not store it
        // again. One that is new to us is stored anyway: our clock may be wrong, and the primary
        // will not send it a second time.
        let has_expired_here = copy.is_none()
            && has_expired(context, &source_row.row)
            && !self.comparison.is_new(id, source_row);

        if is_unused_token || is_local_token || is_locked(&source_row.row) {
            self.clear_conflict(id);
        } else if has_expired_here {
            self.decide(id, copy.as_ref(), SourceState::Absent);
        } else if !has_hidden_secret(&source_row.row) {
            self.decide(id, copy.as_ref(), source);
        } else if !context.lacks_tokens() {
            // The source datacenter has redacted the token's secret, because our replication token
            // lacks `acl:write`. We are supposed to replicate all tokens, but cannot store a new
            // one without its secret, so report an error.
            return Err(CopyError::HiddenSecrets);
        } else if let Some(row) = with_secret(context, &source_row.row) {
            // The source has redacted the token's secret, because our replication token lacks
            // `acl:write`. With token replication off, we only update tokens that we already store,
            // so take the secret from our stored token.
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

    /// Returns true if `id` is a token from an auth method that this datacenter has revoked, and
    /// whose deletion the primary datacenter has not confirmed yet.
    ///
    /// It is not enough that the primary lacks the token (`Absent`). The primary must have recorded
    /// a deletion (`Deleted`), because other secondaries may still have the token, and drop it only
    /// when they replicate that deletion.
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

        // Decide between our version of the row (`copy`) and the source datacenter's. The first
        // arms handle simple cases, such as equal rows. In the last arm, `verdict` checks whether
        // our version has an edit that the source never received.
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
            _ if self.can_follow_without_loss(id, copy, source_row) => Verdict::Follow,
            _ => self.comparison.verdict(&RowPair {
                id,
                copy,
                source,
                open_conflict,
            }),
        };

        // If replication discards our version of the row, `carry_out` may save that version in a
        // conflict record, so that the operator can see what was lost. That is unnecessary if the
        // row already has an unresolved conflict, which has shown our version to the operator.
        let unreported = if open_conflict.is_some() { None } else { copy };
        self.carry_out(verdict, id, copy, source_row, unreported);
    }

    /// Plans the changes for the row `id`. `verdict` says whether to take the source datacenter's
    /// version (`source_row`), keep ours (`copy`), or merge the two.
    ///
    /// `unreported` is our version, to be saved for the operator if a merge or a token revocation
    /// discards it. It is `None` if an earlier conflict has already shown that version.
    fn carry_out(
        &mut self,
        verdict: Verdict,
        id: &RowId,
        copy: Option<&VersionedRow>,
        source_row: Option<&VersionedRow>,
        unreported: Option<&VersionedRow>,
    ) {
        match verdict {
            Verdict::Follow => self.follow(id, copy, source_row, None),
            // The source datacenter's version of the row wins, although ours may contain a local
            // edit. Save our old row, so that the operator can review what was discarded.
            Verdict::Overrule => self.follow(id, copy, source_row, copy.cloned()),
            // The primary has deleted the auth method that issued this token, which revokes the
            // token.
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
            (Some(row), Some(base)) => {
                RowChange::Merge(row, self.version_of_kept_row(base, source_row))
            }
            _ => RowChange::Delete(id.clone()),
        };
        self.plan.rows.push(change);
    }

    /// Returns true in the special cases where we accept the source's state of a row
    /// without comparing versions or reporting a conflict. In these cases, nothing of value can be
    /// lost here. For example, our anonymous token may be overwritten if it grants nothing.
    fn can_follow_without_loss(
        &self,
        id: &RowId,
        copy: Option<&VersionedRow>,
        source_row: Option<&VersionedRow>,
    ) -> bool {
        let context = self.context;
        let is_foreign = self.comparison.relation == SourceRelation::Foreign;

        let Some(copy) = copy else {
            // A row that was deleted here normally does not come back, because that could undo a
            // revocation. Our replication token is safe to store again, because it has fetched this
            // very response.
            let Some(CopiedRow::Acl(row)) = source_row.map(|source_row| &source_row.row) else {
                return false;
            };
            return !is_foreign && has_secret(row, context.token().expose());
        };

        if source_row.is_none() && has_expired(context, &copy.row) {
            // Replication deletes an expired token only in clusters whose format version is below
            // `LEVEL_EXPIRY`. Newer clusters do that themselves, with the `RemoveExpired` command.
            return context.view.system().level < LEVEL_EXPIRY;
        }
        let CopiedRow::Acl(row) = &copy.row else {
            return false;
        };

        if source_row.is_none() {
            // Only the primary's `initial_management` token should be valid, so a secondary deletes
            // its own during its first replication. After that, a token with the same secret is
            // treated like any other replicated row.
            let is_first_copy =
                !context.was_primary() && !context.view.copies().has_learned(&CopyScope::Access);
            return is_first_copy
                && has_secret(row, context.settings.initial_management.expose())
                && self.is_local_write(id, copy);
        }

        // Every cluster creates its own anonymous token, so ours looks like a local edit that
        // conflicts with the primary datacenter's. If ours grants nothing, there is nothing to
        // lose, so let the primary's replace it without reporting a conflict.
        row.id == ANONYMOUS_ID
            && row.grants().is_empty()
            && self.is_local_write(id, copy)
            && !is_foreign
    }

    /// Returns true if the ACL row `copy` was last written in this datacenter, and the primary has
    /// never received that write. This identifies rows that this cluster created for itself before
    /// it began to replicate, such as its anonymous token.
    ///
    /// If the primary has ever replicated from this datacenter, it may have received the write, so
    /// the result is false.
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
            // `row` is the local version that replication has just overwritten or deleted. It is
            // saved here so that an operator can review it.
            other: Some(row),
        });
        self.set_conflict(id, conflict);
    }

    /// Keeps the local row instead of taking the source's, and records the difference as
    /// a conflict for an operator to resolve.
    fn keep(&mut self, id: &RowId, copy: Option<&VersionedRow>, source_row: Option<&VersionedRow>) {
        self.record_conflict(id, copy.is_some(), source_row);
        let Some(copy) = copy else { return };
        let version = self.version_of_kept_row(copy, source_row);
        if version != copy.version {
            self.plan.rows.push(RowChange::Confirm(id.clone(), version));
        }
    }

    /// Returns the version to store with a local row when we keep that row and reject the source's.
    ///
    /// We tell other datacenters which writes we have seen, and that includes the write that we
    /// reject. They would conclude that our row is a later edit of that write, and overwrite their
    /// rows with ours. To prevent that, our version gets a new `branch` number. Rows with different
    /// numbers count as conflicting.
    fn version_of_kept_row(
        &self,
        kept: &VersionedRow,
        source_row: Option<&VersionedRow>,
    ) -> RowVersion {
        let branch = kept.version.branch;
        let Comparison {
            relation,
            seen_by_copy,
            seen_by_source,
            ..
        } = &self.comparison;
        let needs_new_branch = match source_row {
            // We are rejecting the source datacenter's version of this row. Other datacenters
            // recognize two versions as conflicting by their different `branch` numbers. Here the
            // numbers are equal, so they could take our version for an ordinary update and adopt
            // it. Give ours a new number, unless we have already handled this write of the source
            // earlier.
            Some(source_row) if source_row.version.branch == branch => {
                self.comparison.is_new(&kept.row.id(), source_row)
            }
            // We keep our row against the source datacenter's state, so the row needs a `branch`
            // number: a random mark that makes other datacenters report a conflict instead of
            // adopting the row. Assign a mark if the row has none. Replace an existing mark if the
            // source has writes that are new to us. We may be rejecting one of them too, and a
            // datacenter whose row already has the old mark would not notice that conflict.
            _ => {
                let learns_writes = *relation != SourceRelation::Foreign
                    && seen_by_source.epochs_beyond(seen_by_copy).next().is_some();
                let has_branched = branch != RowVersion::NO_BRANCH;
                !has_branched || learns_writes
            }
        };
        let branch = if needs_new_branch {
            // The `branch` number tells other datacenters that our version of the row conflicts
            // with theirs. It is random, so that two datacenters do not pick the same one.
            self.context.random.max(RowVersion::NO_BRANCH + 1)
        } else {
            branch
        };
        RowVersion {
            branch,
            ..kept.version
        }
    }

    /// Plans a conflict record, which tells the operator that the row `id` differs from the
    /// source's. `has_copy` is true if the row will exist in this datacenter after the planned
    /// changes.
    fn record_conflict(&mut self, id: &RowId, has_copy: bool, source_row: Option<&VersionedRow>) {
        if source_row.is_some_and(|source_row| self.comparison.is_new(id, source_row)) {
            self.plan.skips_writes = true;
        }
        self.set_conflict(id, Some(conflict(has_copy, source_row)));
    }

    fn clear_conflict(&mut self, id: &RowId) {
        self.set_conflict(id, None);
    }

    /// Plans to store `new` as the conflict record of the row `id`, or to remove the record if
    /// `new` is `None`.
    ///
    /// A record of kind `Replaced` is never removed here. It holds a local edit that replication
    /// has overwritten, which an operator must see first.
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
