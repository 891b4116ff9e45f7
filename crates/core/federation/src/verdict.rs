//! Decides for one row whether a copy follows its source. The rule (ADR 34) is:
//!
//! 1. If the source has seen the version that the copy holds, the copy follows the source.
//! 2. Otherwise following would undo a write, so the copy keeps its row and records a conflict.
//! 3. A change that may remove a permission is applied even then: the deletion of an ACL row, a new
//!    write of one from a trusted source, a stricter intention, or the deletion of an intention
//!    that allows something.
//! 4. Once a conflict is recorded, the copy takes a later change of that row as the operator's
//!    decision, unless the source is foreign.

use std::sync::Arc;

use tribune_mesh_model::{EntryRow, kind};
use tribune_mesh_rules::intention::merge::{self, Versions};
use tribune_sorted::SortedSet;
use tribune_state::acl::{AclKind, AclRow};
use tribune_state::copies::{
    Conflict, ConflictKind, CopiedRow, CopyTables, EpochIndex, Era, IntentionId, Lineage, RowId,
    VersionedRow,
};

/// How the history of a source relates to the rows that a copy holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceRelation {
    /// The copy has nothing to lose by trusting the source: the two share a history, this is the
    /// first copy, or the source already has every row of the copy.
    Related,
    /// An earlier version of Tribune copied the rows from this source without recording lineage.
    Unrecorded,
    /// The source was restored from an unrelated backup. Only its writes in the given era, which
    /// began with the restore, are known to be new.
    RestoredFromElsewhere(Era),
    /// The source has lost its data, or belongs to another cluster.
    Foreign,
}

/// What the source's answer says about one row.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SourceState<'a> {
    Present(&'a VersionedRow),
    /// The source reports that the given write deleted the row.
    Deleted(EpochIndex),
    /// The source lacks the row, but reports no deletion. It may never have had the row.
    Absent,
}

/// One row, as the copy and the source each have it.
pub(crate) struct RowPair<'a> {
    pub id: &'a RowId,
    pub copy: Option<&'a VersionedRow>,
    pub source: SourceState<'a>,
    /// The conflict that the copy recorded when it last kept its own side of this row.
    pub open_conflict: Option<&'a Conflict>,
}

/// What a copy does with a row that differs from the source's.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The copy takes the source's row, or its deletion.
    Follow,
    /// The copy takes the source's row or its deletion, although that may undo a write. It records
    /// the row that it loses as a conflict.
    Overrule,
    /// The copy leaves its row as it is, and records a conflict.
    Keep,
    /// The copy keeps its intentions, but applies some of the source's changes to them. The value
    /// is the resulting entry, or `None` if no intention is left.
    Merge(Option<EntryRow>),
}

/// The facts that apply to all rows in one answer from the source.
pub(crate) struct Comparison<'a> {
    pub relation: SourceRelation,
    pub copies: &'a CopyTables,
    pub seen_by_copy: Lineage,
    pub seen_by_source: &'a Lineage,
    /// The intentions that the source has deleted, except for the deletions that the copy has
    /// already seen and applied.
    pub deleted_intentions: SortedSet<&'a IntentionId>,
    /// True if the answer contains only the changes since the previous answer. Every row without a
    /// conflict was then equal on both sides before these changes.
    pub is_incremental: bool,
}

impl Comparison<'_> {
    /// Decides what the copy does with a row that is not the same on both sides.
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
        self.apply_source_deletions(pair, verdict)
    }

    /// Returns true if the source's row is a write that the copy has not seen.
    pub fn is_new(&self, id: &RowId, source_row: &VersionedRow) -> bool {
        !self.seen_by_copy.knows(id, source_row.version.changed)
    }

    /// Returns true if the copy's row is known to come from this source, so that the copy can
    /// follow without comparing versions.
    fn is_ordinary_change(&self, pair: &RowPair<'_>) -> bool {
        if pair.open_conflict.is_some() {
            return false;
        }
        if self.is_incremental {
            return true;
        }
        // Rows that were copied without lineage have no versions to compare. The copy trusts the
        // source, except that it does not take back a revoked token.
        self.relation == SourceRelation::Unrecorded && !self.copies.was_revoked(pair.id)
    }

    /// Returns true if the copy holds the row, and the source has seen that version of it.
    fn source_has_seen_version(&self, pair: &RowPair<'_>) -> bool {
        pair.copy
            .is_some_and(|copy| self.seen_by_source.knows(pair.id, copy.version.changed))
    }

    /// Returns true if the source has seen the write that created the copy's row. If such a source
    /// lacks the row now, it must have deleted it.
    fn source_has_seen_creation(&self, pair: &RowPair<'_>) -> bool {
        pair.copy
            .is_some_and(|copy| self.seen_by_source.knows(pair.id, copy.version.created))
    }

    /// Returns true if the source holds its row in full knowledge of the copy's version.
    fn supersedes_copy(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> bool {
        // A restore can add permissions to a token without changing its version, so equal versions
        // do not prove that the source has seen the copy's token.
        let is_token = matches!(pair.id, RowId::Acl(AclKind::Token, _));
        let has_same_version = pair
            .copy
            .is_some_and(|copy| copy.version.changed == source_row.version.changed);
        if is_token && has_same_version {
            return false;
        }
        self.source_has_seen_version(pair) && !is_other_branch(pair.copy, source_row)
    }

    /// Returns false for a write that the copy has not seen, but that may still be older than the
    /// copy's rows, because it comes from an unrelated history.
    fn trusts(&self, write: EpochIndex) -> bool {
        match self.relation {
            SourceRelation::Related | SourceRelation::Unrecorded => true,
            SourceRelation::RestoredFromElsewhere(era) => write.era() == era,
            SourceRelation::Foreign => false,
        }
    }

    /// Decides about a row that the source has. `is_later` is the result of `supersedes_copy`.
    fn for_write(&self, pair: &RowPair<'_>, theirs: &VersionedRow, is_later: bool) -> Verdict {
        let verdict = if !is_later {
            self.for_conflicting_write(pair, theirs)
        } else if self.is_new(pair.id, theirs) {
            Verdict::Follow
        } else {
            // The source has seen the copy's version, and yet it holds an older one.
            Verdict::Overrule
        };

        // Lineage tracks whole entries, so it misses the deletion of a single intention. Whatever
        // the verdict is, an allowing intention that either side has deleted must stay deleted.
        let Some(source_entry) = intentions(Some(theirs)) else {
            return verdict;
        };
        let copy_entry = intentions(pair.copy);
        let chosen_entry = match &verdict {
            Verdict::Follow | Verdict::Overrule => Some(source_entry),
            Verdict::Keep => copy_entry,
            Verdict::Merge(merged) => merged.as_ref(),
        };
        let applies_local_deletions = is_later || !self.is_incremental;
        let was_deleted_here = |caller: &str, peer: &str| {
            applies_local_deletions
                && self.source_missed_deletion(
                    pair,
                    theirs,
                    &intention_id(source_entry, caller, peer),
                )
        };
        let remaining = chosen_entry
            .and_then(|entry| self.without_source_deletions(entry, Some(source_entry)))
            .and_then(|entry| merge::without_deleted(&entry, copy_entry, &was_deleted_here));
        if remaining.as_ref() == chosen_entry {
            verdict
        } else {
            Verdict::Merge(remaining)
        }
    }

    /// Decides about a source row that does not supersede the copy's row, or that the copy lacks.
    fn for_conflicting_write(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> Verdict {
        // The copy has already seen this write, so its own state is the more recent one.
        if !self.is_new(pair.id, source_row) {
            return Verdict::Keep;
        }

        let is_trusted = self.trusts(source_row.version.changed);
        // A change to a row that was deleted here must not bring the row back.
        let may_revive_row = self.may_have_deleted(pair, source_row);
        let is_new_row = pair.copy.is_none() && !may_revive_row;
        if is_trusted && is_new_row {
            return Verdict::Follow;
        }

        if let Some(source_entry) = intentions(Some(source_row)) {
            let versions = Versions {
                copy: intentions(pair.copy),
                source: Some(source_entry),
            };
            let merged = match pair.open_conflict {
                Some(conflict) if is_trusted => {
                    merge::with_changes(versions, intentions(conflict.other.as_ref()))
                }
                _ => merge::with_denies(versions),
            };
            return Verdict::Merge(merged);
        }

        if !is_trusted {
            return Verdict::Keep;
        }
        if is_acl_row(pair.id) && may_revive_row {
            return Verdict::Keep;
        }
        match pair.open_conflict {
            Some(conflict) if only_relabels(conflict, source_row, pair.copy) => Verdict::Keep,
            // The operator was told about the conflict, and has written the row since then.
            Some(_) => Verdict::Follow,
            // Any change to an ACL row may remove a permission, so it takes effect.
            None if is_acl_row(pair.id) => Verdict::Overrule,
            None => Verdict::Keep,
        }
    }

    /// Decides about a row whose deletion the source reports.
    fn for_deleted_row(&self, pair: &RowPair<'_>, deletion: EpochIndex) -> Verdict {
        if self.source_has_seen_version(pair) {
            return Verdict::Follow;
        }

        // A copy can learn the lineage of a deletion from a third datacenter and still hold the
        // row, so even a deletion that is not new may have to be applied.
        let is_new_deletion = !self.seen_by_copy.knows(pair.id, deletion);
        if is_acl_row(pair.id) {
            // An ACL id identifies a single row, so whoever deleted that id meant the copy's row.
            return if is_new_deletion {
                Verdict::Follow
            } else {
                Verdict::Overrule
            };
        }

        let has_intentions_from_source =
            intentions(pair.copy).is_some() && self.source_has_seen_creation(pair);
        if is_new_deletion || has_intentions_from_source {
            return self.for_conflicting_deletion(pair);
        }
        Verdict::Keep
    }

    /// Decides about a row that the source lacks without reporting a deletion. Only the source's
    /// lineage can tell whether it has deleted the row or never had it.
    fn for_absent_row(&self, pair: &RowPair<'_>) -> Verdict {
        if self.source_has_seen_version(pair) {
            // If a conflict is open, the source has settled the same difference in its own way,
            // and was then promoted.
            return if pair.open_conflict.is_some() {
                Verdict::Overrule
            } else {
                Verdict::Follow
            };
        }

        // The source has deleted an earlier version of this ACL row, which counts as a revocation.
        if is_acl_row(pair.id) && self.source_has_seen_creation(pair) {
            return Verdict::Overrule;
        }

        // The source still had the row when the conflict was recorded. That proves a deletion only
        // if the source remembers that write, because another restore could have lost the row too.
        let has_deleted_conflicting_row = previous_source_row(pair)
            .is_some_and(|row| self.seen_by_source.knows(pair.id, row.version.changed));
        if has_deleted_conflicting_row {
            return self.for_conflicting_deletion(pair);
        }
        Verdict::Keep
    }

    /// Decides about a row that the source has deleted without having seen the copy's version.
    fn for_conflicting_deletion(&self, pair: &RowPair<'_>) -> Verdict {
        // A deletion that follows a reported conflict counts as the operator's decision.
        let is_operator_decision =
            pair.open_conflict.is_some() && self.relation != SourceRelation::Foreign;

        let Some(copy_entry) = intentions(pair.copy) else {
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
            return Verdict::Merge(merge::with_changes(versions, intentions(previous_row)));
        }
        Verdict::Merge(merge::only_denies(copy_entry))
    }

    /// Returns true if the copy lacks an ACL row or a configuration entry, and the reason may be
    /// that it was deleted here.
    fn may_have_deleted(&self, pair: &RowPair<'_>, source_row: &VersionedRow) -> bool {
        if pair.copy.is_some() || matches!(pair.id, RowId::Key(_)) {
            return false;
        }
        let created = source_row.version.created;
        self.seen_by_copy.knows(pair.id, created)
            || self.copies.was_revoked(pair.id)
            || !self.trusts(created)
    }

    /// Returns true if an intention was deleted here, and the source's entry may not reflect that.
    fn source_missed_deletion(
        &self,
        pair: &RowPair<'_>,
        source_row: &VersionedRow,
        intention: &IntentionId,
    ) -> bool {
        if is_other_branch(pair.copy, source_row) {
            self.copies.has_deleted(intention)
        } else {
            self.copies
                .has_unseen_deletion(intention, self.seen_by_source)
        }
    }

    /// Adjusts the verdict for a row that the source lacks. If the copy would keep an entry of
    /// intentions, that entry still loses the allowing intentions that the source has deleted.
    fn apply_source_deletions(&self, pair: &RowPair<'_>, verdict: Verdict) -> Verdict {
        let kept_entry = match &verdict {
            Verdict::Follow | Verdict::Overrule => None,
            Verdict::Keep => intentions(pair.copy),
            Verdict::Merge(merged) => merged.as_ref(),
        };
        let remaining = kept_entry.and_then(|entry| self.without_source_deletions(entry, None));
        if remaining.as_ref() == kept_entry {
            verdict
        } else {
            Verdict::Merge(remaining)
        }
    }

    /// Returns `entry` without the allowing intentions that the source has deleted and has not
    /// written again.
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

/// Builds the conflict that a copy records when it keeps its own side of a row.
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

/// Returns the row that the source had when the open conflict was recorded.
fn previous_source_row<'a>(pair: &RowPair<'a>) -> Option<&'a VersionedRow> {
    pair.open_conflict?.other.as_ref()
}

/// Returns true if the source has changed only the name or the description of an ACL row since the
/// conflict was recorded, and the permissions still differ. Such a write settles nothing.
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

/// Returns true if the source's row is on a branch that the copy's row is not on. Such a row may
/// lack writes that the source's lineage includes. Branch 0 means that a row has never branched.
fn is_other_branch(copy: Option<&VersionedRow>, source_row: &VersionedRow) -> bool {
    let source_branch = source_row.version.branch;
    let copy_branch = copy.map_or(0, |copy| copy.version.branch);
    source_branch != 0 && source_branch != copy_branch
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
fn intentions(row: Option<&VersionedRow>) -> Option<&EntryRow> {
    match &row?.row {
        CopiedRow::Entry(entry) if entry.kind == kind::INTENTIONS => Some(Arc::as_ref(entry)),
        _ => None,
    }
}
