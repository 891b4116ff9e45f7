//! The streams that a datacenter copies, the versions of its rows, and where it differs from its
//! sources.

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedMap;

use super::change_log::{ChangeLog, RecentRows};
use super::epochs::Epochs;
use super::rows::Deletion;
use super::{
    CopiedRow, CopyScope, EpochIndex, IntentionId, Lineage, Ownership, RowFamily, RowId,
    RowVersion, VersionedRow,
};
use crate::Index;
use crate::history::KeyOrPrefix;
use crate::table::{Queue, Table};

#[derive(Clone, Debug, Default)]
pub struct CopyTables {
    pub(super) lines: Lines,
    /// What it has learned from its sources.
    pub(super) learned: Lineage,
    /// The versions of copied rows, each with the index at which it was stored. A row that has
    /// changed since then is this datacenter's own.
    pub(super) versions: Table<RowId, (RowVersion, Index)>,
    pub(super) conflicts: Table<RowId, Conflict>,
    pub(super) streams: SortedMap<CopyScope, Stream>,
    /// Changes that arrive together, and are too large for one entry.
    pub(super) staged: SortedMap<CopyScope, Queue<RowChange>>,
    /// The last purges of the history, which the copies repeat.
    pub(super) purges: Table<KeyOrPrefix, Index>,
    pub(super) revoked: RecentRows,
    pub(super) deleted_intentions: Table<IntentionId, Deletion>,
    /// When each auth method was last deleted here, in milliseconds since 1970, by its name in
    /// lower case. A restore leaves this table as it is.
    pub(super) deleted_methods: Table<String, u64>,
    /// The last purge or limit of the history.
    pub(crate) erased_at: Index,
    pub(super) ownership: Option<Ownership>,
    /// The `primary_datacenter` of each server, by Raft id, if it is not the one last obeyed.
    pub(super) configured: SortedMap<u64, String>,
    /// The last change of the ownership, or of the streams' settings.
    pub(super) arranged_at: Index,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Lines {
    access: Line,
    entries: Line,
    keys: Line,
}

/// A datacenter's own writes of one family.
#[derive(Clone, Debug, Default)]
pub(super) struct Line {
    pub epochs: Epochs,
    pub log: ChangeLog,
}

impl Lines {
    pub fn of(&self, family: RowFamily) -> &Line {
        match family {
            RowFamily::Access => &self.access,
            RowFamily::Entries => &self.entries,
            RowFamily::Keys => &self.keys,
        }
    }

    pub fn of_mut(&mut self, family: RowFamily) -> &mut Line {
        match family {
            RowFamily::Access => &mut self.access,
            RowFamily::Entries => &mut self.entries,
            RowFamily::Keys => &mut self.keys,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct StreamSettings {
    pub source: String,
    /// True to keep only the tokens that were used here.
    pub lacks_tokens: bool,
}

/// The copying of one scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Stream {
    pub settings: StreamSettings,
    /// The index of the last change of its rows. A plan holds only while this stays.
    pub revision: Index,
    /// The plan that may go on, and the number of its next part.
    pub next_part: Option<(u64, u64)>,
    /// How far it has followed the source; none if it must compare all rows.
    pub cursor: Option<EpochIndex>,
    /// True while the source shares no history with the rows here.
    pub is_foreign: bool,
    /// The datacenters from which the source copies these rows in turn.
    pub upstream: Vec<String>,
}

impl Stream {
    /// Its rows have changed behind its back.
    pub(super) fn lose_cursor(&mut self, index: Index) {
        self.cursor = None;
        self.next_part = None;
        self.revision = index;
    }
}

/// A row in which a copy differs from its source until an operator decides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Conflict {
    pub kind: ConflictKind,
    /// The version that is not in effect here: the source's, or the one that it has replaced.
    pub other: Option<VersionedRow>,
}

/// Variants are appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ConflictKind {
    /// The source never had the row.
    OnlyHere,
    /// The row was deleted here, or comes from a source without a shared history.
    OnlyThere,
    /// The copy keeps a version that the source never had.
    Differs,
    /// Both have changed it, and the source's change may revoke something, so it is in effect.
    Replaced,
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum RowChange {
    Put(CopiedRow, RowVersion),
    /// The row becomes a change of this version that this datacenter has made.
    Merge(CopiedRow, RowVersion),
    Delete(RowId),
    /// The row here already has the content of this version.
    Confirm(RowId, RowVersion),
    /// Records a conflict, or its end.
    Conflict(RowId, Option<Conflict>),
}

impl CopyTables {
    /// False until all servers have a version that records lineage.
    pub fn has_begun(&self) -> bool {
        !self.lines.of(RowFamily::Keys).epochs.0.is_empty()
    }

    pub fn ownership(&self) -> Option<&Ownership> {
        self.ownership.as_ref()
    }

    pub fn arranged_at(&self) -> Index {
        self.arranged_at
    }

    /// What a server has reported as its `primary_datacenter`.
    pub fn configured(&self, raft_id: u64) -> Option<&str> {
        self.configured.get(&raft_id).map(String::as_str)
    }

    pub fn streams(&self) -> &SortedMap<CopyScope, Stream> {
        &self.streams
    }

    pub fn conflict(&self, id: &RowId) -> Option<&Conflict> {
        self.conflicts.get(id)
    }

    pub fn conflicts<'a>(
        &'a self,
        scope: &'a CopyScope,
    ) -> impl Iterator<Item = (&'a RowId, &'a Conflict)> {
        self.conflicts.iter().filter(|(id, _)| scope.has(id))
    }

    /// True if the source never had this row, so that it may be deleted here.
    pub fn is_only_here(&self, id: &RowId) -> bool {
        self.conflict(id)
            .is_some_and(|conflict| conflict.kind == ConflictKind::OnlyHere)
    }

    /// True once it has copied some of these rows from a source that records lineage.
    pub fn has_learned(&self, scope: &CopyScope) -> bool {
        self.learned
            .parts()
            .any(|(known, _)| known.shared_with(scope).is_some())
    }

    /// True if it has copied without the tokens, and has not compared all rows since.
    pub fn has_skipped_tokens(&self) -> bool {
        let stream = self.streams.get(&CopyScope::Access);
        stream.is_some_and(|it| it.cursor.is_none()) && self.learned.skips_tokens()
    }

    /// The stream of a scope, if the state refuses other writes of its rows. Copies from a source
    /// of an earlier version arrive as ordinary writes.
    pub fn guarded(&self, scope: &CopyScope) -> Option<&Stream> {
        let is_promoted = scope.family() != RowFamily::Keys
            && self
                .ownership
                .as_ref()
                .is_some_and(|ownership| ownership.claim.is_some());
        self.streams
            .get(scope)
            .filter(|_| is_promoted || self.has_learned(scope))
    }

    /// The writes that it has made or copied.
    pub fn seen(&self, scope: &CopyScope) -> Lineage {
        self.lineage(scope, Index(u64::MAX))
    }

    /// The writes that it has made itself.
    pub fn written(&self, scope: &CopyScope) -> Lineage {
        let mut lineage = Lineage::default();
        let epochs = &self.lines.of(scope.family()).epochs;
        lineage.learn(scope.clone(), &epochs.knowledge(Index(u64::MAX)));
        lineage
    }

    /// The writes that it has copied, and its own up to an index.
    pub(super) fn lineage(&self, scope: &CopyScope, last: Index) -> Lineage {
        let mut lineage = self.learned.within(scope);
        lineage.learn(
            scope.clone(),
            &self.lines.of(scope.family()).epochs.knowledge(last),
        );
        lineage
    }

    /// The epochs of this datacenter's log from an index on, newest first.
    pub(crate) fn epochs_since(&self, index: Index) -> impl Iterator<Item = u64> {
        self.lines.of(RowFamily::Keys).epochs.since(index)
    }

    pub(crate) fn own_write(&self, family: RowFamily, index: Index) -> EpochIndex {
        self.lines.of(family).epochs.write_at(index)
    }

    pub fn with_version(&self, row: CopiedRow) -> VersionedRow {
        let id = row.id();
        let epochs = &self.lines.of(id.family()).epochs;
        let stored = self.versions.get(&id);
        let copied = |index| {
            stored
                .filter(|(_, at)| index <= *at)
                .map(|(version, _)| version)
        };
        let created = row.create_index();
        let changed = row.modify_index();
        let version = RowVersion {
            created: copied(created).map_or(epochs.write_at(created), |copied| copied.created),
            changed: copied(changed).map_or(epochs.write_at(changed), |copied| copied.changed),
            branch: copied(created).map_or(0, |copied| copied.branch),
        };
        VersionedRow { row, version }
    }

    /// True for the last intentions that were deleted here.
    pub fn has_deleted(&self, id: &IntentionId) -> bool {
        self.deleted_intentions.contains_key(id)
    }

    /// True if an intention was deleted here, and a source with this lineage may not know that.
    pub fn has_unseen_deletion(&self, id: &IntentionId, source: &Lineage) -> bool {
        self.deleted_intentions.get(id).is_some_and(|deletion| {
            if deletion.is_own {
                let write = self.own_write(RowFamily::Entries, deletion.index);
                !source.knows(&RowId::Entry(id.entry.clone()), write)
            } else {
                !source.covers(&self.learned.within(&CopyScope::Entries))
            }
        })
    }

    /// True for the last tokens that were deleted here. The lineage alone misses one that returns
    /// with another version, from a backup without lineage or a datacenter with only some tokens.
    pub fn was_revoked(&self, id: &RowId) -> bool {
        self.revoked.has(id)
    }

    /// The tokens that were deleted here, the last one first.
    pub fn revoked(&self) -> impl Iterator<Item = &RowId> {
        self.revoked.after(Index(0)).map(|(_, id)| id)
    }

    pub(super) fn forget_conflicts(&mut self, scope: &CopyScope) {
        let ids: Vec<_> = self.conflicts(scope).map(|(id, _)| id.clone()).collect();
        ids.iter().for_each(|id| drop(self.conflicts.remove(id)));
    }
}
