//! Decides for one row whether the *copy* (this datacenter, "we") follows the *source* that it
//! replicates from. A side has *seen* all writes it received, even rejected ones. By ADR 34:
//!
//! 1. If the source has seen the version that the copy holds, the copy follows the source.
//! 2. Otherwise following would undo a write, so the copy keeps its row and records a conflict.
//! 3. A change that may remove a permission is applied even then: the deletion of an ACL row, a new
//!    write of one from a trusted source, a stricter intention, or the deletion of an intention
//!    that allows something.
//! 4. Once a conflict is recorded, the copy takes a later change of that row as the operator's
//!    decision, unless the source is foreign (it has lost its data, or is another cluster).

use std::sync::Arc;

use tribune_mesh_model::{EntryRow, kind};
use tribune_mesh_rules::intention::merge::{self, Versions};
use tribune_sorted::SortedSet;
use tribune_state::acl::{AclKind, AclRow};
use tribune_state::replication::{
    Conflict, ConflictKind, CopiedRow, CopyTables, EpochIndex, Era, IntentionId, Lineage, RowId,
    RowVersion, VersionedRow,
};

/// How the source datacenter relates to the rows that we already have. This decides whether its
/// writes may overwrite our rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceRelation {
    /// The normal case: the datacenter that we replicate from appears to be the cluster that our
    /// rows came from, or to share their origin. So its new writes may overwrite our rows. We
    /// assume this in three situations:
    ///
    /// - It shares some history with us. For example, we have replicated from it before, or both of
    ///   us have replicated from the same former primary.
    /// - We are replicating for the first time, so there is no history to compare.
    /// - It already has all our rows, so following it loses nothing.
    Related,
    /// Our rows came from the source datacenter, but were replicated by an older version of
    /// Tribune, which kept no write history. So we cannot tell which version of a row is newer.
    Unrecorded,
    /// The source datacenter was restored from a snapshot that shares no history with our data, and
    /// whose rows may be older than ours. Only writes made after the restore may overwrite our
    /// rows. They carry this `Era`, an id that changes with each restore.
    RestoredFromElsewhere(Era),
    /// The source datacenter has lost its data, or is a different cluster than before.
    Foreign,
}

/// The state of one row in the source datacenter, according to its reply to a replication request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SourceState<'a> {
    Present(&'a VersionedRow),
    /// The source datacenter reports that it has deleted this row. The value identifies the write
    /// that deleted it.
    Deleted(EpochIndex),
    /// The source datacenter lacks this row, but reports no deletion. It has either never had the
    /// row, or deleted it too long ago to report that. `for_absent_row` works out which.
    Absent,
}

/// The two versions of a replicated row: the local one (`copy`), and the one in the datacenter that
/// it is replicated from (`source`).
pub(crate) struct RowPair<'a> {
    pub id: &'a RowId,
    pub copy: Option<&'a VersionedRow>,
    pub source: SourceState<'a>,
    /// The unresolved replication conflict for this row, if any. It was recorded when this
    /// datacenter last kept its own version instead of taking the source datacenter's.
    /// Its field `other` is thus the source's row at that time.
    pub open_conflict: Option<&'a Conflict>,
}

/// What a replicating datacenter does when its version of a row differs from the version in the
/// source datacenter.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Accept the source datacenter's state of the row: overwrite the local row, or delete it. No
    /// conflict is reported.
    Follow,
    /// Follow the source datacenter, but save the discarded local version for an operator to
    /// review. The local version may contain an edit worth keeping, yet has to give way, for
    /// example because the source's change may revoke a permission.
    Overrule,
    /// Leave the local row as it is, and record the difference as a conflict for an operator to
    /// resolve.
    Keep,
    /// Merge the local `service-intentions` entry with the source datacenter's, instead of choosing
    /// one as a whole. The value is the merged entry, or `None` if no intention is left.
    Merge(Option<EntryRow>),
}

/// The context for comparing local rows with the rows in one replication reply from the source
/// datacenter. It is the same for every row in the reply.
pub(crate) struct Comparison<'a> {
    pub relation: SourceRelation,
    /// This datacenter's bookkeeping for replication. The comparison uses it to look up the tokens
    /// and intentions that were deleted here, so that replication does not bring them back.
    pub copies: &'a CopyTables,
    /// The writes that this datacenter has made or replicated.
    pub seen_by_copy: Lineage,
    /// The writes that the source datacenter has made or replicated.
    pub seen_by_source: &'a Lineage,
    /// The intentions that the source datacenter has deleted, except for deletions that this
    /// datacenter has already replicated.
    pub deleted_intentions: SortedSet<&'a IntentionId>,
    /// True if the source datacenter has sent only the rows that changed since our last request. A
    /// local row without a recorded conflict matched the source's row after that request. So we can
    /// apply the source's change to it without checking whether that would undo a local edit.
    pub is_incremental: bool,
}

impl Comparison<'_> {
    /// Decides what to do with a local row that differs from the row in the source datacenter, from
    /// which we replicate. There are four verdicts:
    ///
    /// - `Follow`: overwrite or delete our row, to match the source.
    /// - `Overrule`: do the same, but save our old row for an operator to review.
    /// - `Keep`: leave our row as it is, and record a conflict.
    /// - `Merge`: combine the intentions of both versions of a `service-intentions` entry.
    ///
    /// These are the main cases, if the two datacenters share a history and the row has no
    /// unresolved conflict:
    ///
    /// | The source's row                         | ACL row  | Intentions | Other row |
    /// |------------------------------------------|----------|------------|-----------|
    /// | is a new write on top of our version     | Follow   | Follow     | Follow    |
    /// | is a new write, made without our version | Overrule | Merge      | Keep      |
    /// | is an old write, made without ours       | Keep     | Keep       | Keep      |
    /// | is gone, after it had our version        | Follow   | Follow     | Follow    |
    /// | is newly deleted, without our last edit  | Follow   | Merge      | Keep      |
    /// | is absent, and was never there           | Keep     | Keep       | Keep      |
    pub fn verdict(&self, pair: &RowPair<'_>) -> Verdict {
        if self.is_ordinary_change(pair) {
            return Verdict::Follow;
        }

        match pair.source {
            SourceState::Present(source_row) => {
                self.for_write(pair, source_row, self.supersedes_copy(pair, source_row))
            }
            SourceState::Deleted(deletion) => {
                self.prune_deletions_of_source(pair, self.for_deleted_row(pair, deletion))
            }
            SourceState::Absent => self.prune_deletions_of_source(pair, self.for_absent_row(pair)),
        }
    }

    /// Returns true if this datacenter has not yet received the write that produced `source_row`,
    /// the source datacenter's version of a row. That does not mean that the write supersedes our
    /// version, because the two datacenters may have edited the row independently.
    pub fn is_new(&self, id: &RowId, source_row: &VersionedRow) -> bool {
        !self.seen_by_copy.knows(id, source_row.version.changed)
    }

    /// Returns true if we can take the source datacenter's row without checking whether that would
    /// undo a local edit. This is the usual case: our row was in sync, and only the source has
    /// changed it.
    fn is_ordinary_change(&self, pair: &RowPair<'_>) -> bool {
        if pair.open_conflict.is_some() {
            return false;
        }
        if self.is_incremental {
            return true;
        }
        // If an older version of Tribune replicated our rows, they have no write history, so we
        // cannot tell whether one was edited here. Assume that it was not, and accept the row of
        // the datacenter that we replicate from. Do not assume that for a token that we have
        // revoked, because the token would become valid again.
        self.relation == SourceRelation::Unrecorded && !self.copies.was_revoked(pair.id)
    }

    /// Returns true if we have the row, and the source datacenter has seen the write that produced
    /// our version. If its row differs all the same, it has normally changed or deleted the row
    /// since.
    fn source_has_seen_version(&self, pair: &RowPair<'_>) -> bool {
        pair.copy
            .is_some_and(|copy| self.seen_by_source.knows(pair.id, copy.version.changed))
    }

    /// Returns true if the source datacenter has seen the write that created the local row. If so,
    /// and the source lacks the row, then the source must have deleted it.
    fn source_has_seen_creation(&self, pair: &RowPair<'_>) -> bool {
        pair.copy
            .is_some_and(|copy| self.seen_by_source.knows(pair.id, copy.version.created))
    }

    /// Returns true if the source datacenter once had our version of the row, and then replaced it
    /// with `source_row`. We can then safely overwrite ours.
    fn supersedes_copy(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> bool {
        // Two ACL tokens with the same version can differ, because restoring a snapshot can give a
        // token its old permissions back. Those may have been revoked on purpose, so they must not
        // spread by replication.
        let is_token = matches!(pair.id, RowId::Acl(AclKind::Token, _));
        let has_same_version = pair
            .copy
            .is_some_and(|copy| copy.version.changed == source_row.version.changed);
        if is_token && has_same_version {
            return false;
        }
        self.source_has_seen_version(pair) && !may_have_rejected_our_write(pair.copy, source_row)
    }

    /// Returns true if `write`, made in the datacenter that we replicate from, may replace our
    /// rows. That is normally the case. But that datacenter may have lost its data, or have been
    /// restored from a snapshot that shares no history with ours. Its rows may then be older than
    /// ours, so we trust none of them, except those written after the restore.
    fn trusts(&self, write: EpochIndex) -> bool {
        match self.relation {
            SourceRelation::Related | SourceRelation::Unrecorded => true,
            SourceRelation::RestoredFromElsewhere(era) => write.era() == era,
            SourceRelation::Foreign => false,
        }
    }

    /// Decides whether to accept, reject or merge `theirs`, the source datacenter's version of a
    /// row. `is_later` is true if the source has seen our version, so that `theirs` supersedes it.
    fn for_write(&self, pair: &RowPair<'_>, theirs: &VersionedRow, is_later: bool) -> Verdict {
        let verdict = if is_later {
            self.for_superseding_write(pair, theirs)
        } else {
            self.for_conflicting_write(pair, theirs)
        };
        // Intentions that were deleted here normally must not come back. But an edit in the source
        // after a conflict was reported counts as the operator's choice of the source's intentions.
        // Only an incremental reply shows such an edit, since a full one also lists unchanged rows.
        let is_edited_since_conflict = self.is_incremental && pair.open_conflict.is_some();
        let resolves_conflict = is_edited_since_conflict && !is_later;
        let applies_local_deletions = !resolves_conflict;
        self.prune_deletions_of_both_sides(pair, theirs, verdict, applies_local_deletions)
    }

    /// Handles a row for which the source datacenter has already received our version, but holds a
    /// different one, `source_row`. We take `source_row` in any case. This decides whether to also
    /// save our old version for an operator to review.
    fn for_superseding_write(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> Verdict {
        if self.is_new(pair.id, source_row) {
            // The source has seen our version and then written a new one, so we lose nothing.
            return Verdict::Follow;
        }
        // The source datacenter has received our version of the row, but still holds a version that
        // we already knew. So it must have rejected ours in a conflict. Take the source's version,
        // so that both datacenters agree, and save ours for the operator.
        Verdict::Overrule
    }

    /// Removes from the winning `service-intentions` entry the intentions that either datacenter
    /// has deleted, and returns the adjusted verdict. Those that were deleted here are removed only
    /// if `applies_local_deletions` is true.
    fn prune_deletions_of_both_sides(
        &self,
        pair: &RowPair<'_>,
        source_row: &VersionedRow,
        verdict: Verdict,
        applies_local_deletions: bool,
    ) -> Verdict {
        let Some(source_entry) = intentions_entry(Some(source_row)) else {
            return verdict;
        };
        let copy_entry = intentions_entry(pair.copy);
        let chosen_entry = match &verdict {
            Verdict::Follow | Verdict::Overrule => Some(source_entry),
            Verdict::Keep => copy_entry,
            Verdict::Merge(merged) => merged.as_ref(),
        };
        let was_deleted_here = |caller: &str, peer: &str| {
            applies_local_deletions
                && self.source_missed_deletion(
                    pair,
                    source_row,
                    &intention_id(source_entry, caller, peer),
                )
        };
        // Remove from `chosen_entry` the intentions that the source datacenter has deleted, and
        // then those that were deleted here. Both steps keep `deny` intentions, because dropping
        // one could grant access. They also keep an intention that was created again after its
        // deletion.
        let remaining = chosen_entry
            .and_then(|entry| self.without_source_deletions(entry, Some(source_entry)))
            .and_then(|entry| merge::without_deleted(&entry, copy_entry, &was_deleted_here));
        if remaining.as_ref() == chosen_entry {
            verdict
        } else {
            Verdict::Merge(remaining)
        }
    }

    /// Decides whether to accept, reject or merge a row from the source datacenter that is not
    /// known to be a successor of ours. Either we do not have the row, or it might have been
    /// written without knowledge of our version.
    fn for_conflicting_write(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> Verdict {
        // We have received this write before, and have since either edited the row or decided to
        // reject the write.
        if !self.is_new(pair.id, source_row) {
            return Verdict::Keep;
        }

        let is_trusted = self.trusts(source_row.version.changed);
        // If this datacenter has deleted the row, an update from the source datacenter must not
        // bring it back.
        let may_revive_row = self.may_have_deleted(pair, source_row);
        let is_new_row = pair.copy.is_none() && !may_revive_row;
        if is_trusted && is_new_row {
            return Verdict::Follow;
        }

        if let Some(source_entry) = intentions_entry(Some(source_row)) {
            return Verdict::Merge(merge_intentions(pair, source_entry, is_trusted));
        }

        // Only intentions can be merged, so for any other row one side must win. `is_trusted` is
        // false if the source datacenter's row comes from a cluster or a restored backup that
        // shares no history with us. That row may be older than ours, so keep ours.
        if !is_trusted {
            return Verdict::Keep;
        }
        // Storing an ACL row that we may have deleted on purpose could restore access that was
        // revoked.
        if is_acl_row(pair.id) && may_revive_row {
            return Verdict::Keep;
        }
        match pair.open_conflict {
            // Our version of this ACL row and the source's grant different permissions, and the
            // source has since changed only the name or description. Such an edit does not mean
            // that the operator has resolved the conflict, so keep our version.
            Some(conflict) if only_relabels(conflict, source_row, pair.copy) => Verdict::Keep,
            // A conflict was reported for this row, and the row has since been written again in the
            // source datacenter. Assume that the operator did so to resolve the conflict, and
            // accept the new row.
            Some(_) => Verdict::Follow,
            // The source datacenter's change to an ACL row may revoke a permission. Ignoring it
            // would be unsafe, so it overwrites the conflicting local version.
            None if is_acl_row(pair.id) => Verdict::Overrule,
            None => Verdict::Keep,
        }
    }

    /// Decides whether to delete a local row that the source datacenter reports as deleted.
    fn for_deleted_row(&self, pair: &RowPair<'_>, deletion: EpochIndex) -> Verdict {
        if self.source_has_seen_version(pair) {
            return Verdict::Follow;
        }

        // The source datacenter can report the same deletion more than once, so check whether this
        // is the first time that we receive it.
        let is_new_deletion = !self.seen_by_copy.knows(pair.id, deletion);
        if is_acl_row(pair.id) {
            // The source datacenter's deletion of an ACL row may be meant to revoke access, so
            // delete our row too. If we have received this deletion before and the row still
            // exists, somebody may have kept it on purpose. In that case, `Overrule` also saves the
            // row for an operator to review.
            return if is_new_deletion {
                Verdict::Follow
            } else {
                Verdict::Overrule
            };
        }

        // The source datacenter has deleted this row without seeing our version. Let
        // `for_conflicting_deletion` decide whether the row survives. If we have received this
        // deletion before, that decision has already been made, so keep the row. The exception is a
        // `service-intentions` entry that the source once had. It is examined every time, because
        // an `allow` intention left in it could grant access that was revoked.
        let is_intentions_entry_known_to_source =
            intentions_entry(pair.copy).is_some() && self.source_has_seen_creation(pair);
        if is_new_deletion || is_intentions_entry_known_to_source {
            return self.for_conflicting_deletion(pair);
        }
        Verdict::Keep
    }

    /// Decides whether to delete a local row that the source datacenter neither has nor reports as
    /// deleted.
    ///
    /// If the source has received writes to the row, we infer that it once had the row and has
    /// deleted it. That inference could discard a version that somebody still wants, so in doubtful
    /// cases the verdict is `Overrule`, which saves our row for an operator to review.
    fn for_absent_row(&self, pair: &RowPair<'_>) -> Verdict {
        if self.source_has_seen_version(pair) {
            // The source datacenter once had our version of the row, so it must have deleted it. If
            // an operator has yet to decide a conflict for the row, `Overrule` saves a backup from
            // which it can be brought back.
            return if pair.open_conflict.is_some() {
                Verdict::Overrule
            } else {
                Verdict::Follow
            };
        }

        // The source datacenter has deleted this ACL row without seeing our latest edit. Delete the
        // row anyway, because the deletion may be meant to revoke access.
        if is_acl_row(pair.id) && self.source_has_seen_creation(pair) {
            return Verdict::Overrule;
        }

        // If the source datacenter had this row when we recorded a conflict, it has since either
        // deleted the row or lost it by restoring an older snapshot. Only after a deletion is the
        // row's last write still in `seen_by_source`.
        let has_deleted_conflicting_row = previous_source_row(pair)
            .is_some_and(|row| self.seen_by_source.knows(pair.id, row.version.changed));
        if has_deleted_conflicting_row {
            return self.for_conflicting_deletion(pair);
        }
        Verdict::Keep
    }

    /// Decides what to do with a row that was edited here while the source datacenter deleted it.
    /// Most rows are kept or deleted as a whole, but a `service-intentions` entry is decided for
    /// each intention.
    fn for_conflicting_deletion(&self, pair: &RowPair<'_>) -> Verdict {
        // If a conflict was already reported, assume that the operator deleted the row in the
        // source datacenter to resolve it. Do not assume that if the source is `Foreign`, which
        // means that it has lost its data or is a different cluster than before.
        let is_operator_decision =
            pair.open_conflict.is_some() && self.relation != SourceRelation::Foreign;

        let Some(copy_entry) = intentions_entry(pair.copy) else {
            return if is_operator_decision {
                Verdict::Follow
            } else {
                Verdict::Keep
            };
        };

        let previous_row = previous_source_row(pair);
        if is_operator_decision && previous_row.is_some() {
            let versions = Versions {
                copy: Some(copy_entry),
                source: None,
            };
            return Verdict::Merge(merge::with_changes(
                versions,
                intentions_entry(previous_row),
            ));
        }
        // The source datacenter has deleted this `service-intentions` entry without seeing our
        // version. Remove the intentions that allow something from our version, but keep the `deny`
        // intentions. Removing those too could let in callers that an operator has blocked.
        Verdict::Merge(merge::only_denies(copy_entry))
    }

    /// Returns true if the row is missing in this datacenter, and we may have deleted it on
    /// purpose. The caller then avoids recreating the row from `source_row`, the source
    /// datacenter's version.
    ///
    /// We keep no complete record of our deletions, so this is an inference. For example, if we
    /// have received the write that created the row, we probably had the row once.
    fn may_have_deleted(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> bool {
        // Return false for a KV key, so that replication recreates it. If we did delete the key on
        // purpose, that does little harm: unlike an ACL row or a configuration entry, a key that
        // comes back cannot restore access that was revoked.
        if pair.copy.is_some() || matches!(pair.id, RowId::Key(_)) {
            return false;
        }
        let created = source_row.version.created;
        self.seen_by_copy.knows(pair.id, created)
            || self.copies.was_revoked(pair.id)
            || !self.trusts(created)
    }

    /// Returns true if this datacenter has deleted `intention`, and the source datacenter may not
    /// have applied that deletion. `source_row` is the source datacenter's version of the
    /// `service-intentions` entry to which the intention belongs.
    fn source_missed_deletion(
        &self,
        pair: &RowPair<'_>,
        source_row: &VersionedRow,
        intention: &IntentionId,
    ) -> bool {
        // Normally, our deletion of `intention` counts as missed only if it is not among the writes
        // that the source datacenter has received (`seen_by_source`). But the source can receive a
        // write and then reject it in a conflict. If that may have happened to this entry, count
        // the deletion as missed whether the source has received it or not.
        if may_have_rejected_our_write(pair.copy, source_row) {
            self.copies.has_deleted(intention)
        } else {
            self.copies
                .has_unseen_deletion(intention, self.seen_by_source)
        }
    }

    /// Adjusts `verdict`, the decision on what to do with a local row that the source datacenter
    /// does not have. If we would keep all or part of a `service-intentions` entry, this removes
    /// from it the intentions that the source reports as deleted.
    fn prune_deletions_of_source(&self, pair: &RowPair<'_>, verdict: Verdict) -> Verdict {
        let kept_entry = match &verdict {
            Verdict::Follow | Verdict::Overrule => None,
            Verdict::Keep => intentions_entry(pair.copy),
            Verdict::Merge(merged) => merged.as_ref(),
        };
        let remaining = kept_entry.and_then(|entry| self.without_source_deletions(entry, None));
        if remaining.as_ref() == kept_entry {
            verdict
        } else {
            Verdict::Merge(remaining)
        }
    }

    /// Returns `entry` without the intentions that the source datacenter has deleted. A `deny`
    /// intention stays, because removing it could grant access. So does one that the source has
    /// created again.
    fn without_source_deletions(
        &self,
        entry: &EntryRow,
        source: Option<&EntryRow>,
    ) -> Option<EntryRow> {
        merge::without_deleted(entry, source, &|caller, peer| {
            self.deleted_intentions
                .contains(&intention_id(entry, caller, peer))
        })
    }
}

/// Merges a `service-intentions` entry that both we and the source datacenter may have changed. To
/// be safe, an intention of the source is normally taken only if it allows less traffic than ours
/// (`with_denies`).
///
/// Once a conflict has been reported to the operator, we assume that a further edit in the source
/// is the operator's way of resolving it. That edit is replayed on our entry even if it allows more
/// traffic (`with_changes`). This requires `is_trusted`, which is false if the edit comes from an
/// unrelated cluster or backup and so may be old.
fn merge_intentions(
    pair: &RowPair<'_>,
    source_entry: &EntryRow,
    is_trusted: bool,
) -> Option<EntryRow> {
    let versions = Versions {
        copy: intentions_entry(pair.copy),
        source: Some(source_entry),
    };
    match pair.open_conflict {
        Some(conflict) if is_trusted => {
            merge::with_changes(versions, intentions_entry(conflict.other.as_ref()))
        }
        _ => merge::with_denies(versions),
    }
}

/// Builds the conflict record for an operator, for when this datacenter keeps its own version of a
/// row instead of the source datacenter's. `has_copy` is true if the row exists locally.
pub(crate) fn conflict(has_copy: bool, source: Option<&VersionedRow>) -> Conflict {
    let kind = match (has_copy, source) {
        (true, None) => ConflictKind::OnlyHere,
        (true, Some(_)) => ConflictKind::Differs,
        (false, _) => ConflictKind::OnlyThere,
    };
    Conflict {
        kind,
        other: source.cloned(),
    }
}

/// If a replication conflict is recorded for this row, returns the version that the source
/// datacenter had at the time of the conflict.
fn previous_source_row<'a>(pair: &RowPair<'a>) -> Option<&'a VersionedRow> {
    pair.open_conflict?.other.as_ref()
}

/// Returns true if `source_row` changes only the name or description of the ACL row saved in
/// `conflict`, and its permissions still differ from ours (`copy`). Such an edit does not resolve
/// the conflict, because the operator has not chosen between the two sets of permissions.
fn only_relabels(
    conflict: &Conflict,
    source_row: &VersionedRow,
    copy: Option<&VersionedRow>,
) -> bool {
    let Some(before) = acl_row(conflict.other.as_ref()) else {
        return false;
    };
    let Some(after) = acl_row(Some(source_row)) else {
        return false;
    };
    let Some(copy) = acl_row(copy) else {
        return false;
    };
    !after.has_content_of(before)
        && has_same_permissions(after, before)
        && !has_same_permissions(after, copy)
}

/// Returns true if two ACL rows have the same `details`, which is all of their content apart from
/// their ids, names and descriptions. That is so if giving `row` the details of `other` changes
/// nothing.
fn has_same_permissions(row: &AclRow, other: &AclRow) -> bool {
    let with_other_details = AclRow {
        details: other.details.clone(),
        ..row.clone()
    };
    with_other_details.has_content_of(row)
}

/// Returns true if the source datacenter may have received our writes to this row, but kept its own
/// conflicting row, `source_row`.
///
/// A datacenter that rejects a write marks its own row with a random `branch` number, which later
/// versions inherit. If `source_row` has a mark that our row, `copy`, lacks, then the source's row
/// has won a conflict, and the losing write may have been ours.
fn may_have_rejected_our_write(copy: Option<&VersionedRow>, source_row: &VersionedRow) -> bool {
    let source_branch = source_row.version.branch;
    let has_branched = source_branch != RowVersion::NO_BRANCH;
    let is_copy_on_that_branch = copy.is_some_and(|copy| copy.version.branch == source_branch);
    has_branched && !is_copy_on_that_branch
}

fn is_acl_row(id: &RowId) -> bool {
    matches!(id, RowId::Acl(..))
}

fn acl_row(row: Option<&VersionedRow>) -> Option<&AclRow> {
    match &row?.row {
        CopiedRow::Acl(row) => Some(Arc::as_ref(row)),
        _ => None,
    }
}

fn intention_id(entry: &EntryRow, caller: &str, peer: &str) -> IntentionId {
    IntentionId {
        entry: entry.key(),
        caller: caller.to_owned(),
        peer: peer.to_owned(),
    }
}

/// Returns the row's configuration entry, if the row is an entry that holds intentions.
fn intentions_entry(row: Option<&VersionedRow>) -> Option<&EntryRow> {
    match &row?.row {
        CopiedRow::Entry(entry) if entry.kind == kind::INTENTIONS => Some(Arc::as_ref(entry)),
        _ => None,
    }
}
