//! Turns an answer from a source into the changes that a copy must store. The work grows with the
//! size of the answer, not with the number of rows in the copy.
//!
//! The copy is the rows that this datacenter replicates from another one, its source. A scope says
//! which rows: the ACL data, the configuration entries, or a key prefix. A lineage records which
//! writes a datacenter has seen. A conflict is a stored record that a row differs between the two
//! datacenters, for an operator to settle.
//!
//! `CopyPlan::new` pairs each row with its state in the source. For each pair, `Planner` then
//! follows the source, keeps the local row and records a conflict, or merges the two.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tribune_ordering::{CollectOrdered, Order};
use tribune_sorted::SortedSet;
use tribune_state::acl::{ANONYMOUS_ID, AclKind, AclRow, Details};
use tribune_state::backup::tokens::kept_name;
use tribune_state::copies::{
    Conflict, ConflictKind, CopiedRow, CopyProgress, CopyScope, IntentionId, Lineage, RowChange,
    RowId, RowVersion, SourceChanges, SourceHead, VersionedRow,
};
use tribune_state::level::LEVEL_EXPIRY;
use tribune_state::secret::HIDDEN;

use crate::verdict::{Comparison, RowPair, SourceRelation, SourceState, Verdict, conflict};
use crate::{CopyError, ServerContext, logins, rolling_upgrade};

/// The changes that this datacenter must store after one response from the datacenter that it
/// replicates from (the source).
#[derive(Debug, Default)]
pub(crate) struct CopyPlan {
    pub rows: Vec<RowChange>,
    /// The differences from the source datacenter that must be recorded for an operator to resolve.
    /// `None` removes the record for that row.
    pub conflicts: BTreeMap<RowId, Option<Conflict>>,
    /// True if this datacenter keeps its own version of some row, and so skips a new write from the
    /// source datacenter.
    pub skips_writes: bool,
    /// The source datacenter's writes that count as seen here once these changes are stored. It is
    /// `None` if the two datacenters share no history.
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
        let was_owner = context
            .view
            .copies()
            .written(scope)
            .is_related_to(&answer.head.lineage);

        let mut planner = Planner {
            context,
            comparison,
            was_owner,
            deleted_method_tokens,
            plan: CopyPlan::default(),
        };
        for (id, source_state) in source_states {
            planner.compare(&id, source_state)?;
        }
        let mut plan = planner.plan;
        plan.rename_displaced_rows(context);
        plan.rows.order_by_key(rank);

        // Without token replication, this datacenter stores only some of the tokens. So it records
        // only the writes of policies and roles as seen.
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

    /// Drops the planned changes that would overwrite local edits which the source datacenter never
    /// saw. Deletions of tokens, policies and roles are never dropped.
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

    /// Handles local ACL rows that would be kept, but whose name or secret is taken by an incoming
    /// replicated row.
    ///
    /// For a token, no conflict is reported to the operator, because its secret keeps working. A
    /// policy or role is renamed, so that the tokens that use it lose none of their rules,
    /// including deny rules.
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

            // A `RowChange::Confirm` may already be planned to give this row a new version. Remove
            // that change, and store the renamed row with its version instead.
            let confirms_row = |change: &mut RowChange| match change {
                RowChange::Confirm(confirmed_id, _) => *confirmed_id == id,
                _ => false,
            };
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

/// Returns true if storing the replicated `row` would overwrite a local edit that the source
/// datacenter never saw. Also returns true if `row` would take the name or secret of a local row
/// that is marked `Replaced` in `conflicts`, or that is to be merged or renamed (`merged_ids`).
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

/// Renames a policy or role whose name another row has taken. The new name includes the last eight
/// characters of the row's id.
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
        // If this datacenter kept its own version of an entry, a deletion can be marked as seen
        // without having been applied. So whenever the source datacenter's version of a conflicting
        // entry changes, consider all deletions from that entry again.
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
    let was_primary = !matches!(scope, CopyScope::Keys(_)) && context.was_primary();
    // `is_first` is true if none of the source's writes is recorded as seen here. An older version
    // of Tribune may still have copied rows without recording that, which `was_copied` detects.
    let is_first = !copies.has_learned(scope) && !was_primary;
    let was_copied = !rolling_upgrade::origins(context.view, scope, source).is_empty();
    let has_never_copied = is_first && !was_copied;

    if head.lineage.is_related_to(&copies.seen(scope)) || has_never_copied {
        SourceRelation::Related
    } else if head.is_restored() {
        SourceRelation::RestoredFromElsewhere(head.position.era())
    } else if is_first && rolling_upgrade::is_origin(context.view, scope, source, &head.origins) {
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
    // Each step overrides what the earlier steps have recorded for the same row.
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
    /// True if the roles were once reversed: the datacenter that we replicate from has seen writes
    /// that were made here.
    was_owner: bool,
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
        // A token that arrives for the first time is stored even if it looks expired. Our clock may
        // be ahead, and the primary datacenter will not send the token again.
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
            return Err(CopyError::HiddenSecrets);
        } else if let Some(row) = with_secret(context, &source_row.row) {
            let completed_row = VersionedRow { row, ..*source_row };
            self.decide(id, copy.as_ref(), SourceState::Present(&completed_row));
        } else {
            // The primary datacenter has reused this accessor for a different token, so the token
            // stored here counts as deleted. The new token is fetched when a client uses it.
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

        // Two of the cases below discard the local row, and save `unreported` in a conflict record
        // for the operator. It is `None` if the row already has a conflict, because the operator
        // has then been told.
        let unreported = if open_conflict.is_some() { None } else { copy };
        match verdict {
            Verdict::Follow => self.follow(id, copy, source_row, None),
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

    /// Plans to store a merged row that differs from both the local and the source's version, and
    /// records the conflict. If `merged` is `None`, nothing is left of the row, so it is deleted.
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

    /// Returns true if the local state of a row is not worth keeping. The source datacenter's state
    /// then replaces it, without a comparison of versions and without a report to the operator.
    fn is_dispensable(
        &self,
        id: &RowId,
        copy: Option<&VersionedRow>,
        source_row: Option<&VersionedRow>,
    ) -> bool {
        let context = self.context;
        let is_foreign = self.comparison.relation == SourceRelation::Foreign;

        let Some(copy) = copy else {
            // The primary datacenter has just accepted our replication token. So that token is
            // valid and may be stored, even if it was deleted here earlier.
            let Some(CopiedRow::Acl(row)) = source_row.map(|source_row| &source_row.row) else {
                return false;
            };
            return !is_foreign && has_secret(row, context.token().expose());
        };

        if source_row.is_none() && has_expired(context, &copy.row) {
            // Once the cluster's format version has reached `LEVEL_EXPIRY`, the `RemoveExpired`
            // command deletes expired tokens. Until then, replication deletes them.
            return context.view.system().level < LEVEL_EXPIRY;
        }
        let CopiedRow::Acl(row) = &copy.row else {
            return false;
        };

        if source_row.is_none() {
            // Only the primary's `initial_management` token is valid, so a secondary deletes its
            // own when it replicates for the first time. One that is still here later came from a
            // datacenter that was the primary. It is not dropped just because the current primary
            // lacks it.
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

    /// Returns true if the ACL row `copy` was last written in this datacenter, and the primary has
    /// never replicated anything that was written here.
    fn is_local_write(&self, id: &RowId, copy: &VersionedRow) -> bool {
        let written = self.context.view.copies().written(&CopyScope::Access);
        !self.was_owner && written.knows(id, copy.version.changed)
    }

    /// Plans to overwrite or delete the local row so that it matches the source datacenter.
    /// `replaced` is a local version to save in a conflict record, so that an operator can review
    /// it.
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

    /// Plans to leave the local row as it is, and to record that it differs from the source's.
    fn keep(&mut self, id: &RowId, copy: Option<&VersionedRow>, source_row: Option<&VersionedRow>) {
        self.record_conflict(id, copy.is_some(), source_row);
        let Some(copy) = copy else { return };
        let version = self.branch_off(copy, source_row);
        if version != copy.version {
            self.plan.rows.push(RowChange::Confirm(id.clone(), version));
        }
    }

    /// Returns the version to store for a local row that is kept instead of the source datacenter's
    /// row.
    ///
    /// This datacenter will mark the source's write as seen, although it has not applied it. Other
    /// datacenters would then assume that the kept row supersedes that write. A new random `branch`
    /// number in the version tells them that it does not.
    fn branch_off(&self, kept: &VersionedRow, source_row: Option<&VersionedRow>) -> RowVersion {
        let branch = kept.version.branch;
        let Comparison {
            relation,
            seen_by_copy,
            seen_by_source,
            ..
        } = &self.comparison;
        let skips_write = match source_row {
            Some(source_row) if source_row.version.branch == branch => {
                self.comparison.is_new(&kept.row.id(), source_row)
            }
            // The source datacenter lacks the row, or its row has a different `branch`. It may then
            // have seen writes to this row that neither datacenter still holds, so the kept row
            // needs a nonzero `branch`. If it already has one, it needs another only if we are
            // about to mark more writes as seen. One of those may be a third datacenter's change to
            // the row.
            _ => {
                let learns_writes = *relation != SourceRelation::Foreign
                    && seen_by_source.epochs_beyond(seen_by_copy).next().is_some();
                let has_branched = branch != 0;
                !has_branched || learns_writes
            }
        };
        let branch = if skips_write {
            self.context.random.max(1)
        } else {
            branch
        };
        RowVersion {
            branch,
            ..kept.version
        }
    }

    /// Plans to record that a row differs from the source datacenter's. `has_copy` says whether the
    /// row exists here once the plan is stored.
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

/// Returns true if the result of merging two versions of a row has the same content as the version
/// `side`. Two absent rows count as equal.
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
