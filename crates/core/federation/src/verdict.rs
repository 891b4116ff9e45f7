//! Decides for one row whether the *copy* (this datacenter) follows the *source* (the datacenter
//! that it replicates from). Each side records which writes it has *seen*. The rule (ADR 34) is:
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
use tribune_state::copies::{
    Conflict, ConflictKind, CopiedRow, CopyTables, EpochIndex, Era, IntentionId, Lineage, RowId,
    VersionedRow,
};

/// How the datacenter that we replicate from (the source) relates to the rows that we already have.
/// For example, it may be the cluster that they came from, or an unrelated one. This decides
/// whether its writes may overwrite our rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceRelation {
    /// The normal case, in which the other datacenter's writes are trusted. It applies if the two
    /// datacenters have past writes in common, if this is the first replication, or if the other
    /// datacenter already has every local row.
    Related,
    /// Our rows came from the cluster that we still replicate from, but an older version of Tribune
    /// copied them. It kept no record of which writes it had copied.
    Unrecorded,
    /// The datacenter that this one replicates from was restored from an unrelated backup. Only its
    /// writes since that restore are known to be new. The `Era` identifies that part of its log.
    RestoredFromElsewhere(Era),
    /// The datacenter that this one replicates from has lost its data, or is a different cluster
    /// than before.
    Foreign,
}

/// The state of one row in the source datacenter, according to its reply to a replication request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SourceState<'a> {
    Present(&'a VersionedRow),
    /// The source datacenter reports that it has deleted this row. The value identifies the write
    /// that deleted it.
    Deleted(EpochIndex),
    /// The source datacenter lacks this row, but reports no deletion. It may never have had the
    /// row.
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
    pub open_conflict: Option<&'a Conflict>,
}

/// What a replicating datacenter does when its version of a row differs from the version in the
/// source datacenter.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Accept the other datacenter's state of the row: overwrite the local row, or delete it. No
    /// conflict is reported.
    Follow,
    /// Make the local row match the source datacenter, although that may undo a write. The
    /// discarded local version is recorded as a conflict, for an operator to review.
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
    /// This datacenter's replication records, such as the tokens and intentions it has deleted.
    pub copies: &'a CopyTables,
    /// The writes that this datacenter has made or replicated.
    pub seen_by_copy: Lineage,
    /// The writes that the source datacenter has made or replicated.
    pub seen_by_source: &'a Lineage,
    /// The intentions that the source datacenter has deleted, except for deletions that this
    /// datacenter has already replicated.
    pub deleted_intentions: SortedSet<&'a IntentionId>,
    /// True if the other datacenter has sent only the changes since its previous reply, rather than
    /// all rows. We can then assume that our rows matched its rows as of that previous reply,
    /// except where a conflict is recorded.
    pub is_incremental: bool,
}

impl Comparison<'_> {
    /// Decides what to do with a local row that differs from the row in the source datacenter.
    pub fn verdict(&self, pair: &RowPair<'_>) -> Verdict {
        if self.is_ordinary_change(pair) {
            return Verdict::Follow;
        }

        let verdict = match pair.source {
            SourceState::Present(source_row) => {
                let is_later = self.supersedes_copy(pair, source_row);
                return self.for_write(pair, source_row, is_later);
            }
            SourceState::Deleted(deletion) => self.for_deleted_row(pair, deletion),
            SourceState::Absent => self.for_absent_row(pair),
        };
        self.adjust_for_source_deletions(pair, verdict)
    }

    /// Returns true if this datacenter has not yet seen the write that produced `source_row`. A new
    /// write need not be a later one: the source may have made it without seeing our version.
    pub fn is_new(&self, id: &RowId, source_row: &VersionedRow) -> bool {
        !self.seen_by_copy.knows(id, source_row.version.changed)
    }

    /// Returns true if the local row is known to have been replicated from the current source
    /// datacenter. The source's change can then be applied without comparing versions.
    fn is_ordinary_change(&self, pair: &RowPair<'_>) -> bool {
        if pair.open_conflict.is_some() {
            return false;
        }
        if self.is_incremental {
            return true;
        }
        // If an older version of Tribune replicated our rows, we cannot tell which datacenter's row
        // is newer. So accept the other datacenter's row, unless that would bring back a revoked
        // token.
        self.relation == SourceRelation::Unrecorded && !self.copies.was_revoked(pair.id)
    }

    /// Returns true if the row exists locally, and the source datacenter has seen the write that
    /// last changed the local row.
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

    /// Returns true if the other datacenter has replicated our version of the row, and then chose
    /// `source_row` over it, for example by editing it. Overwriting our row then loses no write
    /// that the other datacenter has overlooked.
    fn supersedes_copy(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> bool {
        // A restore can add permissions to a token without updating `version.changed`. So even if
        // that field is equal in both datacenters, the other datacenter may never have had our
        // token's content.
        let is_token = matches!(pair.id, RowId::Acl(AclKind::Token, _));
        let has_same_version = pair
            .copy
            .is_some_and(|copy| copy.version.changed == source_row.version.changed);
        if is_token && has_same_version {
            return false;
        }
        self.source_has_seen_version(pair) && !is_other_branch(pair.copy, source_row)
    }

    /// Returns true if `write`, from the datacenter that we replicate from, can be assumed to be
    /// newer than our rows, and may thus replace them.
    ///
    /// That is not so if the datacenter has become an unrelated cluster. If it was restored from an
    /// unrelated backup, only the writes since the restore qualify.
    fn trusts(&self, write: EpochIndex) -> bool {
        match self.relation {
            SourceRelation::Related | SourceRelation::Unrecorded => true,
            SourceRelation::RestoredFromElsewhere(era) => write.era() == era,
            SourceRelation::Foreign => false,
        }
    }

    /// Decides whether to accept, reject or merge `theirs`, the other datacenter's version of a
    /// row. `is_later` is true if that datacenter had our version, and chose `theirs` over it.
    fn for_write(&self, pair: &RowPair<'_>, theirs: &VersionedRow, is_later: bool) -> Verdict {
        let verdict = if !is_later {
            self.for_conflicting_write(pair, theirs)
        } else if self.is_new(pair.id, theirs) {
            Verdict::Follow
        } else {
            // The other datacenter knew our version of the row, but chose to keep an older one.
            // Accept its choice, and save our version as a conflict for the operator.
            Verdict::Overrule
        };
        // A list of changes gets here only for a row with an open conflict. If the source has not
        // seen our version, its write then counts as the operator's decision (rule 4), and
        // intentions that were deleted here are not removed from the result.
        let applies_local_deletions = is_later || !self.is_incremental;
        self.adjust_for_deletions_on_both_sides(pair, theirs, verdict, applies_local_deletions)
    }

    /// `verdict` says whether the local or the replicated version of a `service-intentions` entry
    /// wins. This adjusts it, so that the winner does not bring back an `allow` intention that was
    /// deleted. Comparing versions cannot catch that, because they are tracked only for whole
    /// entries.
    ///
    /// Deletions in the other datacenter always apply. Deletions made here apply only if
    /// `applies_local_deletions` is true.
    fn adjust_for_deletions_on_both_sides(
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
        // `without_deleted` never removes an intention that its second argument still has. That
        // argument is the entry of the deleting side, which may have written the intention again.
        let remaining = chosen_entry
            .and_then(|entry| self.without_source_deletions(entry, Some(source_entry)))
            .and_then(|entry| merge::without_deleted(&entry, copy_entry, &was_deleted_here));
        if remaining.as_ref() == chosen_entry {
            verdict
        } else {
            Verdict::Merge(remaining)
        }
    }

    /// Decides whether to accept, reject or merge a row from the other datacenter that is not known
    /// to be a successor of ours. Either we do not have the row, or it might have been written
    /// without knowledge of our version.
    fn for_conflicting_write(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> Verdict {
        // We have already received the write that produced `source_row`. If our row differs, it was
        // changed or deliberately kept after that write, so keep it.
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

        // Intentions are merged one by one. An open conflict admits all of the source's changes
        // since it was recorded (rule 4). Otherwise only stricter intentions are taken (rule 3).
        if let Some(source_entry) = intentions_entry(Some(source_row)) {
            let versions = Versions {
                copy: intentions_entry(pair.copy),
                source: Some(source_entry),
            };
            let merged = match pair.open_conflict {
                Some(conflict) if is_trusted => {
                    merge::with_changes(versions, intentions_entry(conflict.other.as_ref()))
                }
                _ => merge::with_denies(versions),
            };
            return Verdict::Merge(merged);
        }

        // Other rows are kept or replaced whole. Rule 2 keeps them, unless the source is trusted
        // and the final `match` finds that rule 3 or 4 applies.
        if !is_trusted {
            return Verdict::Keep;
        }
        // Bringing back a deleted ACL row could undo a revocation.
        if is_acl_row(pair.id) && may_revive_row {
            return Verdict::Keep;
        }
        match pair.open_conflict {
            Some(conflict) if only_relabels(conflict, source_row, pair.copy) => Verdict::Keep,
            // A conflict was reported for this row, and the row has since been written again in the
            // other datacenter. Assume that the operator did so to resolve the conflict, and accept
            // the new row.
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

        // Our version vector may include this deletion although we still have the row. That happens
        // if the vector was passed on by a third datacenter. So do not skip the deletion just
        // because it is not new to us.
        let is_new_deletion = !self.seen_by_copy.knows(pair.id, deletion);
        if is_acl_row(pair.id) {
            // ACL ids are never shared by unrelated rows, so the other datacenter has deleted this
            // very row. Always delete it here too. If we had seen the deletion before, our row
            // has outlived it, so also save the row as a conflict for the operator.
            return if is_new_deletion {
                Verdict::Follow
            } else {
                Verdict::Overrule
            };
        }

        let has_intentions_from_source =
            intentions_entry(pair.copy).is_some() && self.source_has_seen_creation(pair);
        if is_new_deletion || has_intentions_from_source {
            return self.for_conflicting_deletion(pair);
        }
        Verdict::Keep
    }

    /// Decides whether to delete a local row that the other datacenter neither has nor reports as
    /// deleted. That datacenter may have deleted the row earlier, or may never have had it. Its
    /// version vector shows which is the case.
    fn for_absent_row(&self, pair: &RowPair<'_>) -> Verdict {
        if self.source_has_seen_version(pair) {
            // The other datacenter once had our version of the row and now lacks the row, so delete
            // it here too. If we still have a conflict for the row, the other datacenter resolved
            // it differently before it became the primary. Then save our version for the operator.
            return if pair.open_conflict.is_some() {
                Verdict::Overrule
            } else {
                Verdict::Follow
            };
        }

        // The other datacenter once had this ACL row and now lacks it, so the row was deleted
        // there. A deletion revokes access, so apply it here too, even though the row has a later
        // edit.
        if is_acl_row(pair.id) && self.source_has_seen_creation(pair) {
            return Verdict::Overrule;
        }

        // The other datacenter had this row when we recorded a conflict for it, but lacks it now.
        // It has either deleted the row, or lost it in a restore. A restore would also have removed
        // the row's last write from its version vector, so check for that write.
        let has_deleted_conflicting_row = previous_source_row(pair)
            .is_some_and(|row| self.seen_by_source.knows(pair.id, row.version.changed));
        if has_deleted_conflicting_row {
            return self.for_conflicting_deletion(pair);
        }
        Verdict::Keep
    }

    /// Decides what to keep of a local row that the source datacenter has deleted without having
    /// seen the latest local change.
    fn for_conflicting_deletion(&self, pair: &RowPair<'_>) -> Verdict {
        // The other datacenter has deleted a row that differs here. If that difference was already
        // reported as a conflict, assume that the operator deleted the row to resolve it.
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
        Verdict::Merge(merge::only_denies(copy_entry))
    }

    /// Returns true if an ACL row or a configuration entry is missing in this datacenter, and may
    /// have been deleted here rather than not yet replicated.
    fn may_have_deleted(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> bool {
        // A key that comes back restores no permission, so a missing key counts as not yet copied.
        if pair.copy.is_some() || matches!(pair.id, RowId::Key(_)) {
            return false;
        }
        let created = source_row.version.created;
        self.seen_by_copy.knows(pair.id, created)
            || self.copies.was_revoked(pair.id)
            || !self.trusts(created)
    }

    /// Returns true if we have deleted `intention`, and the other datacenter might have written its
    /// entry (`source_row`) without applying that deletion.
    fn source_missed_deletion(
        &self,
        pair: &RowPair<'_>,
        source_row: &VersionedRow,
        intention: &IntentionId,
    ) -> bool {
        // A row on another branch may ignore writes that its datacenter has seen. Having seen our
        // deletion proves nothing then, so every deletion made here counts.
        if is_other_branch(pair.copy, source_row) {
            self.copies.has_deleted(intention)
        } else {
            self.copies
                .has_unseen_deletion(intention, self.seen_by_source)
        }
    }

    /// Handles a `service-intentions` entry that the other datacenter no longer has, but that
    /// `verdict` keeps here. The returned verdict also removes the `allow` intentions that the
    /// other datacenter has explicitly deleted. Other verdicts are returned unchanged.
    fn adjust_for_source_deletions(&self, pair: &RowPair<'_>, verdict: Verdict) -> Verdict {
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

    /// Returns `entry` without the `allow` intentions that were deleted in the datacenter that this
    /// one replicates from. An intention stays if that datacenter has written it again.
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

/// Returns true if the other datacenter has made only a cosmetic edit to an ACL row since
/// `conflict` was recorded. That edit does not resolve the conflict.
///
/// An edit is cosmetic if it changes only the name or the description, and the row's permissions
/// still differ from ours (`copy`).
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
        && has_same_details(after, before)
        && !has_same_details(after, copy)
}

/// Returns true if two ACL rows have the same content, apart from their names and descriptions.
fn has_same_details(row: &AclRow, other: &AclRow) -> bool {
    let with_other_details = AclRow {
        details: other.details.clone(),
        ..row.clone()
    };
    with_other_details.has_content_of(row)
}

/// Returns true if `source_row` might ignore our writes to the row, even if the other datacenter's
/// version vector includes them.
///
/// That happens when a datacenter receives a conflicting write, but keeps its own row. It then
/// marks the row with a random `branch` number, which later versions inherit. The number is 0 for a
/// row that was never marked.
fn is_other_branch(copy: Option<&VersionedRow>, source_row: &VersionedRow) -> bool {
    let source_branch = source_row.version.branch;
    let has_branched = source_branch != 0;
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
