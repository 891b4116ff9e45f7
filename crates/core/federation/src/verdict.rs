//! Decides for one row whether a copy follows its source.
//!
//! The copy follows if the source has seen the version that the copy holds. Otherwise following
//! would undo a write, so the copy keeps its row and names it. Only what takes a permission away
//! arrives all the same.

use std::sync::Arc;

use tribune_mesh_model::{EntryRow, kind};
use tribune_mesh_rules::intention::merge::{self, Versions};
use tribune_sorted::SortedSet;
use tribune_state::acl::{AclKind, AclRow};
use tribune_state::copies::{
    Conflict, ConflictKind, CopiedRow, CopyTables, EpochIndex, Era, IntentionId, Lineage, RowId,
    VersionedRow,
};

/// How a source relates to the rows of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kinship {
    /// They share a history, or this is the first copy.
    Related,
    /// An earlier version has copied the rows from this source, without their lineage.
    Unrecorded,
    /// The source was restored from an unrelated backup. Its writes in this era are new.
    RestoredFromElsewhere(Era),
    /// It has lost its data, or is another cluster.
    Foreign,
}

/// What the source says of a row.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AtSource<'a> {
    Present(&'a VersionedRow),
    Deleted(EpochIndex),
    Absent,
}

pub(crate) struct RowPair<'a> {
    pub id: &'a RowId,
    pub copy: Option<&'a VersionedRow>,
    pub source: AtSource<'a>,
    /// The conflict that the copy has named before.
    pub named: Option<&'a Conflict>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The copy gets the source's row, or its deletion.
    Follow,
    /// The same, although the source never had the copy's row. The copy names that one.
    Overrule,
    Keep,
    /// The copy keeps its intentions, with some changes of the source. None if none is left.
    Merge(Option<EntryRow>),
}

/// What is known about all rows of one answer.
pub(crate) struct Comparison<'a> {
    pub kinship: Kinship,
    pub copies: &'a CopyTables,
    pub seen_by_copy: Lineage,
    pub seen_by_source: &'a Lineage,
    /// The intentions that the source has deleted, unless the copy has seen and done that too.
    pub deleted_intentions: SortedSet<&'a IntentionId>,
    /// True if the answer continues the last one, so that rows without a conflict were equal.
    pub is_continued: bool,
}

impl Comparison<'_> {
    /// For a row that is not the same on both sides.
    pub fn verdict(&self, pair: &RowPair<'_>) -> Verdict {
        let RowPair {
            id,
            copy,
            source,
            named,
        } = *pair;
        let is_trusted = self.kinship == Kinship::Unrecorded && !self.copies.was_revoked(id);
        if named.is_none() && (self.is_continued || is_trusted) {
            return Verdict::Follow;
        }
        let is_known = copy.is_some_and(|copy| self.seen_by_source.knows(id, copy.version.changed));
        // The source had the row, so it lacks it because it has deleted it.
        let was_held = copy.is_some_and(|copy| self.seen_by_source.knows(id, copy.version.created));
        let verdict = match source {
            AtSource::Present(theirs) => {
                // A restore adds to a token that is in use, and leaves its version.
                let is_altered = matches!(id, RowId::Acl(AclKind::Token, _))
                    && copy.is_some_and(|copy| copy.version.changed == theirs.version.changed);
                let is_later = is_known && !is_altered && !is_other_branch(copy, theirs);
                return self.for_write(pair, theirs, is_later);
            }
            // The source has settled the same difference in its own way, and was then promoted.
            AtSource::Absent if is_known && named.is_some() => Verdict::Overrule,
            _ if is_known => Verdict::Follow,
            AtSource::Deleted(write) if !self.seen_by_copy.knows(id, write) => match id {
                // An id names one row, so whoever deletes it means this one.
                RowId::Acl(..) => Verdict::Follow,
                _ => self.for_deletion(pair),
            },
            // A copy can learn the lineage of a deletion from a third datacenter, and keep the row.
            AtSource::Deleted(_) if matches!(id, RowId::Acl(..)) => Verdict::Overrule,
            AtSource::Deleted(_) if was_held && intentions(copy).is_some() => {
                self.for_deletion(pair)
            }
            AtSource::Absent if was_held && matches!(id, RowId::Acl(..)) => Verdict::Overrule,
            AtSource::Absent if named.is_some_and(|named| named.other.is_some()) => {
                self.for_deletion(pair)
            }
            AtSource::Deleted(_) | AtSource::Absent => Verdict::Keep,
        };
        let kept = match &verdict {
            Verdict::Follow | Verdict::Overrule => None,
            Verdict::Keep => intentions(copy),
            Verdict::Merge(merged) => merged.as_ref(),
        };
        let rest = kept.and_then(|kept| self.without_deleted_there(kept, None));
        if rest.as_ref() == kept {
            verdict
        } else {
            Verdict::Merge(rest)
        }
    }

    /// An entry without the allows that the source has deleted, and has not written again.
    fn without_deleted_there(
        &self,
        entry: &EntryRow,
        source: Option<&EntryRow>,
    ) -> Option<EntryRow> {
        merge::without_deleted(entry, source, &|caller, peer| {
            self.deleted_intentions
                .contains(&intention_id(entry, caller, peer))
        })
    }

    /// True if the source's row is a write that the copy has not seen.
    pub fn is_new(&self, id: &RowId, theirs: &VersionedRow) -> bool {
        !self.seen_by_copy.knows(id, theirs.version.changed)
    }

    /// False for a write that may be older than the copy, although the copy has not seen it.
    fn trusts(&self, write: EpochIndex) -> bool {
        match self.kinship {
            Kinship::Related | Kinship::Unrecorded => true,
            Kinship::RestoredFromElsewhere(era) => write.era() == era,
            Kinship::Foreign => false,
        }
    }

    fn for_write(&self, pair: &RowPair<'_>, theirs: &VersionedRow, is_later: bool) -> Verdict {
        let verdict = match is_later {
            // The source has heard of the copy's version, but has an older one all the same.
            true if !self.is_new(pair.id, theirs) => Verdict::Overrule,
            true => Verdict::Follow,
            false => self.for_whole_row(pair, theirs),
        };
        let (copy, Some(source)) = (intentions(pair.copy), intentions(Some(theirs))) else {
            return verdict;
        };
        let merged = match &verdict {
            Verdict::Follow | Verdict::Overrule => Some(source),
            Verdict::Keep => copy,
            Verdict::Merge(merged) => merged.as_ref(),
        };
        let is_missed = |id: &IntentionId| {
            if is_other_branch(pair.copy, theirs) {
                self.copies.has_deleted(id)
            } else {
                self.copies.has_unseen_deletion(id, self.seen_by_source)
            }
        };
        let here = |caller: &str, peer: &str| {
            (is_later || !self.is_continued) && is_missed(&intention_id(source, caller, peer))
        };
        let rest = merged.and_then(|merged| self.without_deleted_there(merged, Some(source)));
        let rest = rest.and_then(|rest| merge::without_deleted(&rest, copy, &here));
        if rest.as_ref() == merged {
            verdict
        } else {
            Verdict::Merge(rest)
        }
    }

    fn for_whole_row(&self, pair: &RowPair<'_>, theirs: &VersionedRow) -> Verdict {
        let RowPair {
            id, copy, named, ..
        } = *pair;
        if !self.is_new(id, theirs) {
            return Verdict::Keep;
        }
        let is_trusted = self.trusts(theirs.version.changed);
        let created = theirs.version.created;
        let was_held = self.seen_by_copy.knows(id, created) || self.copies.was_revoked(id);
        // A change of a row that was deleted here must not bring it back.
        let was_deleted =
            copy.is_none() && !matches!(id, RowId::Key(_)) && (was_held || !self.trusts(created));
        if is_trusted && copy.is_none() && !was_deleted {
            return Verdict::Follow;
        }
        if let Some(source) = intentions(Some(theirs)) {
            let versions = Versions {
                copy: intentions(copy),
                source: Some(source),
            };
            return Verdict::Merge(match named.filter(|_| is_trusted) {
                Some(named) => merge::with_changes(versions, intentions(named.other.as_ref())),
                None => merge::with_denies(versions),
            });
        }
        match (id, named) {
            _ if !is_trusted => Verdict::Keep,
            (RowId::Acl(..), _) if was_deleted => Verdict::Keep,
            (_, Some(named)) if only_relabels(named, theirs, copy) => Verdict::Keep,
            // The operator was told of the difference, and has written the row since.
            (_, Some(_)) => Verdict::Follow,
            (RowId::Acl(..), None) => Verdict::Overrule,
            (_, None) => Verdict::Keep,
        }
    }

    fn for_deletion(&self, pair: &RowPair<'_>) -> Verdict {
        let earlier = pair.named.and_then(|named| named.other.as_ref());
        // After another restore, a row may be gone without anybody having deleted it.
        let was_deleted = matches!(pair.source, AtSource::Deleted(_))
            || earlier.is_some_and(|it| self.seen_by_source.knows(pair.id, it.version.changed));
        match intentions(pair.copy) {
            _ if !was_deleted => Verdict::Keep,
            Some(copy) if earlier.is_some() && self.kinship != Kinship::Foreign => {
                let versions = Versions {
                    copy: Some(copy),
                    source: None,
                };
                Verdict::Merge(merge::with_changes(versions, intentions(earlier)))
            }
            Some(copy) => Verdict::Merge(merge::only_denies(copy)),
            None if pair.named.is_some() && self.kinship != Kinship::Foreign => Verdict::Follow,
            None => Verdict::Keep,
        }
    }
}

/// The conflict of a copy that keeps its row.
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

/// True for a new name or description of a row whose permissions differ. It leaves those open.
fn only_relabels(named: &Conflict, theirs: &VersionedRow, copy: Option<&VersionedRow>) -> bool {
    let rows = [named.other.as_ref(), Some(theirs), copy].map(|side| match &side?.row {
        CopiedRow::Acl(row) => Some(row),
        _ => None,
    });
    let [Some(before), Some(after), Some(copy)] = rows else {
        return false;
    };
    let has_details_of = |other: &AclRow| {
        AclRow {
            details: other.details.clone(),
            ..AclRow::clone(after)
        }
        .has_content_of(after)
    };
    !after.has_content_of(before) && has_details_of(before) && !has_details_of(copy)
}

/// True if the source's row may lack writes that the source's lineage has.
fn is_other_branch(copy: Option<&VersionedRow>, theirs: &VersionedRow) -> bool {
    ![0, copy.map_or(0, |copy| copy.version.branch)].contains(&theirs.version.branch)
}

fn intention_id(entry: &EntryRow, caller: &str, peer: &str) -> IntentionId {
    IntentionId {
        entry: entry.key(),
        caller: caller.to_owned(),
        peer: peer.to_owned(),
    }
}

fn intentions(row: Option<&VersionedRow>) -> Option<&EntryRow> {
    match &row?.row {
        CopiedRow::Entry(entry) if entry.kind == kind::INTENTIONS => Some(Arc::as_ref(entry)),
        _ => None,
    }
}
