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
use tribune_state::replication::{
    Conflict, ConflictKind, CopiedRow, CopyTables, EpochIndex, Era, IntentionId, Lineage, RowId,
    VersionedRow,
};

/// How the datacenter that we replicate from (the source) relates to the rows that we already have.
/// For example, it may be the cluster that they came from, or an unrelated one. This decides
/// whether its writes may overwrite our rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceRelation {
    /// The normal case: the datacenter that we replicate from appears to be the right cluster, so
    /// its new writes may overwrite our rows. We assume this in three situations:
    ///
    /// - It shares some history with us. For example, we have replicated from it before, or both of
    ///   us have replicated from the same former primary.
    /// - We are replicating for the first time, so there is no history to compare.
    /// - It already has all our rows, so following it loses nothing.
    Related,
    /// The datacenter that we replicate from is the same cluster from which our rows came. However,
    /// the rows were replicated by an older version of Tribune, which kept no write history. So we
    /// cannot tell which datacenter's version of a row is newer.
    Unrecorded,
    /// The datacenter that we replicate from was restored from a snapshot that shares no history
    /// with our data, such as a snapshot of another cluster. The snapshot's rows may be older than
    /// ours, so only writes made after the restore may overwrite our rows. Those later writes are
    /// recognized by carrying this `Era`, an id that changes with each restore.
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
    pub open_conflict: Option<&'a Conflict>,
}

/// What a replicating datacenter does when its version of a row differs from the version in the
/// source datacenter.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Accept the other datacenter's state of the row: overwrite the local row, or delete it. No
    /// conflict is reported.
    Follow,
    /// Make the local row match the datacenter that we replicate from, but save the discarded local
    /// version for an operator to review. This is used when the local version may contain an edit
    /// worth keeping, yet has to give way, for example because the remote change may revoke a
    /// permission.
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
    /// A version vector of all writes that the local datacenter has seen, whether it made them
    /// itself or received them from another datacenter. "Copy" refers to the local datacenter.
    pub seen_by_copy: Lineage,
    /// The writes that the source datacenter has made or replicated.
    pub seen_by_source: &'a Lineage,
    /// The intentions that the source datacenter has deleted, except for deletions that this
    /// datacenter has already replicated.
    pub deleted_intentions: SortedSet<&'a IntentionId>,
    /// True if the datacenter that we replicate from has sent only the rows that changed since our
    /// last replication request, rather than all rows. Our rows were in sync after that request,
    /// unless we recorded a conflict for them. So a change to a row without a conflict can be
    /// applied without further checks.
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

    /// Returns true if this datacenter has not yet received the write that produced `source_row`,
    /// the other datacenter's version of a row. That does not mean that the write supersedes our
    /// version, because the two datacenters may have edited the row independently.
    pub fn is_new(&self, id: &RowId, source_row: &VersionedRow) -> bool {
        !self.seen_by_copy.knows(id, source_row.version.changed)
    }

    /// Returns true if we can simply take the row from the datacenter that we replicate from,
    /// without checking whether that would undo a local edit. This is the usual case: our row was
    /// in sync, and only the other datacenter has changed it.
    fn is_ordinary_change(&self, pair: &RowPair<'_>) -> bool {
        if pair.open_conflict.is_some() {
            return false;
        }
        if self.is_incremental {
            return true;
        }
        // We get here when we compare all our rows with those of the datacenter that we replicate
        // from. `Unrecorded` means that an older version of Tribune replicated our rows, and did
        // not record which write produced each of them. So there is no way to detect a conflict.
        // Simply keep following that datacenter, unless doing so would bring back a revoked token.
        self.relation == SourceRelation::Unrecorded && !self.copies.was_revoked(pair.id)
    }

    /// Returns true if the datacenter that we replicate from has made or received the write that
    /// produced our version of the row in `pair`. If its row differs from ours all the same, it has
    /// normally changed or deleted the row since, and we can follow that change. Returns false if
    /// we do not have the row.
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

    /// Returns true if the other datacenter once had our version of the row, and then replaced it
    /// with `source_row`, for example in an edit. `source_row` is then the successor of our row, so
    /// we can safely overwrite ours.
    fn supersedes_copy(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> bool {
        // We may overwrite our row if the other datacenter once had our version and then replaced
        // it. Return false if the row is an ACL token and both sides have the same version number,
        // because the other datacenter's token is then not a later edit of ours.
        //
        // The two tokens can differ all the same. Restoring a snapshot can give a token its old
        // permissions back without changing its version number. Those permissions may have been
        // revoked on purpose, so they must not spread by replication.
        let is_token = matches!(pair.id, RowId::Acl(AclKind::Token, _));
        let has_same_version = pair
            .copy
            .is_some_and(|copy| copy.version.changed == source_row.version.changed);
        if is_token && has_same_version {
            return false;
        }
        self.source_has_seen_version(pair) && !is_other_branch(pair.copy, source_row)
    }

    /// Returns true if `write`, which comes from the datacenter that we replicate from, can be
    /// assumed to be newer than our rows, and may thus replace them.
    ///
    /// This is normally true. It is false if an unrelated cluster has taken that datacenter's
    /// place. It is also false if the write only got there when an unrelated snapshot was restored,
    /// because the snapshot may be of any age.
    fn trusts(&self, write: EpochIndex) -> bool {
        match self.relation {
            SourceRelation::Related | SourceRelation::Unrecorded => true,
            SourceRelation::RestoredFromElsewhere(era) => write.era() == era,
            SourceRelation::Foreign => false,
        }
    }

    /// Decides whether to accept, reject or merge `theirs`, the other datacenter's version of a
    /// row. `is_later` is true if `theirs` is known to be the successor of our version: the other
    /// datacenter once had our version, and then replaced it with `theirs`.
    fn for_write(&self, pair: &RowPair<'_>, theirs: &VersionedRow, is_later: bool) -> Verdict {
        let verdict = if !is_later {
            self.for_conflicting_write(pair, theirs)
        } else if self.is_new(pair.id, theirs) {
            Verdict::Follow
        } else {
            // The datacenter that we replicate from has received our version of the row, but still
            // holds an old version that we already knew. So it must have had a replication conflict
            // of its own, and kept the old version. Take that version, so that both datacenters
            // agree, and save ours in a conflict record for the operator.
            Verdict::Overrule
        };
        // `theirs` may be a `service-intentions` entry that still contains intentions which were
        // deleted in this datacenter. Normally we remove those, so that they do not come back.
        //
        // But an operator can resolve a reported conflict by editing the entry in the other
        // datacenter, and may want those intentions back. So leave them in if both of these hold:
        //
        // - `is_incremental`: the other datacenter has sent only the rows that just changed. Such a
        //   row gets here only if it has a reported conflict, so the edit came after the report.
        // - `!is_later`: the edit was not made on top of our version of the entry.
        let applies_local_deletions = is_later || !self.is_incremental;
        self.adjust_for_deletions_on_both_sides(pair, theirs, verdict, applies_local_deletions)
    }

    /// Adjusts `verdict` so that replication does not bring back a deleted `allow` intention.
    /// Bringing back a `deny` intention cannot grant access, so those are left alone.
    ///
    /// `verdict` says whether our `service-intentions` entry or the other datacenter's wins as a
    /// whole. The winning entry may still contain an intention that one of the two has deleted, so
    /// this function removes it.
    ///
    /// Pass false for `applies_local_deletions` if an operator has written the other datacenter's
    /// entry to resolve a conflict. The operator's choice of intentions then overrides our earlier
    /// deletions.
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
        // Our `service-intentions` entry differs from the other datacenter's, and `chosen_entry` is
        // the version that we are about to store. Remove from it the intentions that the other
        // datacenter has deleted, and then those that we have deleted.
        //
        // Both calls leave `deny` intentions in place, because dropping one could grant access.
        // They also leave an intention that the deleting datacenter has since created again, which
        // they find in `source_entry` and `copy_entry`.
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
        // The other datacenter's row is not news: we have received that write before. If our row
        // differs, we have either edited it since, or already decided to reject that write. In both
        // cases, keep our row.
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

        // Both datacenters may have changed this `service-intentions` entry, so merge it intention
        // by intention. We cannot tell which side is right, so we play safe. We take one of the
        // other datacenter's intentions only if it allows less traffic than ours.
        //
        // Once we have reported a conflict for the entry, an operator can resolve it by editing the
        // entry in the other datacenter. So from then on, we apply the edits made there, even those
        // that allow more traffic. An edit that comes from an unrelated cluster (`!is_trusted`)
        // does not count as the operator's decision.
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

        // The other datacenter's row conflicts with ours, and this kind of row cannot be merged, so
        // one side must win. `is_trusted` is false if the other row comes from an unrelated cluster
        // or snapshot. Such a row may be of any age, so ours wins.
        if !is_trusted {
            return Verdict::Keep;
        }
        // The other datacenter has an ACL row that we lack. We keep no complete record of our
        // deletions, but `may_revive_row` says that we may have deleted this row on purpose. Do not
        // store it, because that could restore access that was revoked.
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

        // The other datacenter reports that it has deleted a row that we still have. Check whether
        // we are hearing of that deletion for the first time. If not, the row has survived the
        // deletion once already, for example because the deletion conflicted with an edit. The code
        // below then either keeps the row, or treats its removal as a conflict.
        let is_new_deletion = !self.seen_by_copy.knows(pair.id, deletion);
        if is_acl_row(pair.id) {
            // The other datacenter has deleted an ACL row that we have. Delete it here too, because
            // the deletion may be meant to revoke access.
            //
            // If the deletion is not news to us, our row has survived it once already. For example,
            // we may have replicated the row from a third datacenter that decided to keep it.
            // Somebody may then still want the row, so `Overrule` also saves a backup for the
            // operator to review.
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
    /// deleted.
    ///
    /// The other datacenter may have deleted the row long ago, or may never have had it. To tell
    /// which, we check whether its version vector includes the writes to the row. If so, it once
    /// had the row, and must have deleted it.
    fn for_absent_row(&self, pair: &RowPair<'_>) -> Verdict {
        if self.source_has_seen_version(pair) {
            // The other datacenter once had our version of the row, and does not have the row any
            // more. So delete the row here too. Both verdicts below do that.
            //
            // If we have reported a conflict for the row, an operator has yet to decide whether to
            // keep the row. `Overrule` therefore saves a backup of it in the conflict record, from
            // which the operator can bring it back.
            return if pair.open_conflict.is_some() {
                Verdict::Overrule
            } else {
                Verdict::Follow
            };
        }

        // The other datacenter once had this ACL row and does not have it any more, so the row was
        // deleted there. Our row has an edit that the other datacenter never received. Delete the
        // row anyway, because the deletion may be meant to revoke access.
        if is_acl_row(pair.id) && self.source_has_seen_creation(pair) {
            return Verdict::Overrule;
        }

        // The other datacenter had this row when we recorded a conflict for it, but lacks it now.
        // It has either deleted the row, or lost it by restoring an older snapshot. To tell which,
        // look in that datacenter's record of the writes that it has seen (`seen_by_source`). After
        // a deletion, the row's last write is still listed there. After a restore, it is not.
        let has_deleted_conflicting_row = previous_source_row(pair)
            .is_some_and(|row| self.seen_by_source.knows(pair.id, row.version.changed));
        if has_deleted_conflicting_row {
            return self.for_conflicting_deletion(pair);
        }
        Verdict::Keep
    }

    /// Decides what to do with a row that was edited in this datacenter, while the datacenter that
    /// we replicate from deleted it. Most rows are either kept or deleted as a whole. For a
    /// `service-intentions` entry, the decision is made for each intention.
    fn for_conflicting_deletion(&self, pair: &RowPair<'_>) -> Verdict {
        // The datacenter that we replicate from has deleted this row, but our version has changes
        // that it never received. Normally we keep our changes and report a conflict.
        //
        // If a conflict was already reported, assume that the operator deleted the row to resolve
        // it, and apply the deletion here too. Do not assume that if that datacenter has lost its
        // data or is a different cluster (`Foreign`), since the row may then be missing by
        // accident.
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

    /// Returns true if the row is missing in this datacenter, and we may have deleted it on
    /// purpose. The caller then avoids recreating the row from `source_row`, the other datacenter's
    /// version.
    ///
    /// We keep no complete record of our deletions, so this is an inference. For example, if we
    /// have received the write that created the row, we probably had the row once.
    fn may_have_deleted(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> bool {
        // Return false for a KV entry, so that the caller replicates a key that we lack even if we
        // may have deleted it. Unlike an ACL row or a configuration entry, a key that comes back
        // cannot restore access that was revoked.
        if pair.copy.is_some() || matches!(pair.id, RowId::Key(_)) {
            return false;
        }
        let created = source_row.version.created;
        self.seen_by_copy.knows(pair.id, created)
            || self.copies.was_revoked(pair.id)
            || !self.trusts(created)
    }

    /// Returns true if this datacenter has deleted `intention`, and the other datacenter may not
    /// have applied that deletion. `source_row` is the other datacenter's version of the
    /// `service-intentions` entry to which the intention belongs.
    fn source_missed_deletion(
        &self,
        pair: &RowPair<'_>,
        source_row: &VersionedRow,
        intention: &IntentionId,
    ) -> bool {
        // We may have deleted `intention`, and must find out whether the other datacenter has
        // missed that deletion. Normally, we check whether the deletion is in that datacenter's
        // record of the writes that it has received (`seen_by_source`).
        //
        // But that record also lists writes that the datacenter has rejected, to keep a conflicting
        // edit of its own. `is_other_branch` returns true if it may have rejected a write to
        // `source_row`. The record then proves nothing, so count the deletion as missed.
        if is_other_branch(pair.copy, source_row) {
            self.copies.has_deleted(intention)
        } else {
            self.copies
                .has_unseen_deletion(intention, self.seen_by_source)
        }
    }

    /// We have a `service-intentions` entry that the datacenter we replicate from lacks. `verdict`
    /// may keep some or all of our entry, for example because it has edits that the other
    /// datacenter never received.
    ///
    /// The other datacenter may once have had the entry, and it reports which intentions it has
    /// deleted. This function removes those intentions from what we keep, and returns the adjusted
    /// verdict. It never removes a `deny` intention, because that could grant access.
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

    /// Returns `entry` without the intentions that were deleted in the datacenter that we replicate
    /// from. A `deny` intention stays, because removing it could grant access. An intention also
    /// stays if that datacenter has created it again.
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

/// When an ACL row differs between two datacenters, we report a `conflict`. An operator can resolve
/// it by writing the desired content in the datacenter that we replicate from, so we normally
/// accept the next version from there (`source_row`). But an operator who merely renames the row
/// has not chosen between the two sets of permissions.
///
/// Returns true in that case: `source_row` changes only the name or the description of the version
/// saved in `conflict`, and its permissions still differ from those of our version, `copy`.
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

/// Returns true if the other datacenter may have received our writes to this row, but kept its own
/// conflicting row, `source_row`. Its version vector cannot show this, because the vector lists all
/// received writes, whether they were applied or not.
///
/// So a datacenter that rejects a write marks its own row, by putting a random number into the
/// row's `branch` field. The field is 0 in an unmarked row, and later versions of a row inherit it.
/// This function checks whether `source_row` has a mark that our row, `copy`, does not have.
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
