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
    /// The writes that this datacenter has learned of from its sources.
    pub(super) learned: Lineage,
    /// The versions of copied rows, each with the local index at which the row was stored. A row
    /// that has changed since that index counts as written by this datacenter.
    pub(super) versions: Table<RowId, (RowVersion, Index)>,
    pub(super) conflicts: Table<RowId, Conflict>,
    pub(super) streams: SortedMap<CopyScope, Stream>,
    /// Changes that must take effect together but are too large for one log entry. They wait here
    /// until the rest has arrived.
    pub(super) staged: SortedMap<CopyScope, Queue<RowChange>>,
    /// The most recent purges of the history of keys, which other datacenters repeat on their copy.
    pub(super) purges: Table<KeyOrPrefix, Index>,
    /// The tokens that were most recently deleted in this datacenter.
    pub(super) revoked: RecentRows,
    pub(super) deleted_intentions: Table<IntentionId, Deletion>,
    /// When each auth method was last deleted here, in milliseconds since 1970, by its name in
    /// lower case. A restore leaves this table as it is.
    pub(super) deleted_methods: Table<String, u64>,
    /// The index of the last command that purged the history of keys or limited it.
    pub(crate) erased_at: Index,
    pub(super) ownership: Option<Ownership>,
    /// The `primary_datacenter` setting of each server, by Raft id, where it differs from the
    /// setting that was last applied.
    pub(super) configured: SortedMap<u64, String>,
    /// The index at which the ownership or the settings of the streams last changed.
    pub(super) reconciled_at: Index,
}

/// The epochs and the change log of each `RowFamily`.
#[derive(Clone, Debug, Default)]
pub(super) struct Lines {
    access: Line,
    entries: Line,
    keys: Line,
}

/// The record of this datacenter's own writes to one family of rows.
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
    /// True if this datacenter does not copy all tokens, but only those that are used here.
    pub lacks_tokens: bool,
}

/// The state of copying one scope of rows from a source datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Stream {
    pub settings: StreamSettings,
    /// The index at which the stream's rows last changed. A plan of changes is valid only for the
    /// revision that it was computed from.
    pub revision: Index,
    /// The id of the plan that is being stored, and the number of the part that must come next.
    pub next_part: Option<(u64, u64)>,
    /// The position up to which the stream has followed its source, or `None` if the stream must
    /// compare all rows.
    pub cursor: Option<EpochIndex>,
    /// True while the source shares no history with the rows here.
    pub is_foreign: bool,
    /// The datacenters from which the source copies these rows in turn.
    pub upstream: Vec<String>,
}

impl Stream {
    /// Makes the stream compare all rows again, and invalidates any plan in progress. This is
    /// needed when the rows have changed in a way that the cursor does not reflect.
    pub(super) fn lose_cursor(&mut self, index: Index) {
        self.cursor = None;
        self.next_part = None;
        self.revision = index;
    }
}

/// Records that a copied row differs from the source's version, until an operator settles it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Conflict {
    pub kind: ConflictKind,
    /// The version that is not in effect here. This is the source's version, or the local version
    /// that the source's has replaced.
    pub other: Option<VersionedRow>,
}

/// Says how a row differs between a copy and its source. Variants are appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ConflictKind {
    /// The source never had the row.
    OnlyHere,
    /// The row was deleted here, or comes from a source without a shared history.
    OnlyThere,
    /// The copy keeps a version that the source never had.
    Differs,
    /// Both sides have changed the row. The source's version is in effect, because it may revoke a
    /// permission.
    Replaced,
}

/// One change that a stream makes to the local rows. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum RowChange {
    Put(CopiedRow, RowVersion),
    /// Stores the row as a change that this datacenter has made on top of the given version.
    Merge(CopiedRow, RowVersion),
    Delete(RowId),
    /// Records this version for a local row that already has the same content.
    Confirm(RowId, RowVersion),
    /// Records a conflict for the row, or removes its conflict if the value is `None`.
    Conflict(RowId, Option<Conflict>),
}

impl CopyTables {
    /// True once the cluster records lineage, which starts when all its servers support that.
    pub fn has_begun(&self) -> bool {
        !self.lines.of(RowFamily::Keys).epochs.0.is_empty()
    }

    pub fn ownership(&self) -> Option<&Ownership> {
        self.ownership.as_ref()
    }

    pub fn reconciled_at(&self) -> Index {
        self.reconciled_at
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

    /// True once this datacenter has copied rows of `scope` from a source that records lineage.
    pub fn has_learned(&self, scope: &CopyScope) -> bool {
        self.learned
            .parts()
            .any(|(known, _)| known.shared_with(scope).is_some())
    }

    /// True if this datacenter has copied policies without the tokens, and has not compared all
    /// rows since.
    pub fn has_skipped_tokens(&self) -> bool {
        let stream = self.streams.get(&CopyScope::Access);
        stream.is_some_and(|stream| stream.cursor.is_none()) && self.learned.skips_tokens()
    }

    /// Returns the stream of `scope` if it is guarded, which means that other writes to its rows
    /// are refused. A stream from a source that records no lineage is not guarded before a
    /// promotion, because its rows arrive as ordinary writes.
    pub fn guarded(&self, scope: &CopyScope) -> Option<&Stream> {
        let stream = self.streams.get(scope)?;
        let is_promoted = scope.family() != RowFamily::Keys
            && self
                .ownership
                .as_ref()
                .is_some_and(|ownership| ownership.claim.is_some());
        if is_promoted || self.has_learned(scope) {
            Some(stream)
        } else {
            None
        }
    }

    /// Returns the writes in `scope` that this datacenter has made or copied.
    pub fn seen(&self, scope: &CopyScope) -> Lineage {
        self.lineage(scope, Index(u64::MAX))
    }

    /// Returns the writes in `scope` that this datacenter has made itself.
    pub fn written(&self, scope: &CopyScope) -> Lineage {
        let mut lineage = Lineage::default();
        let epochs = &self.lines.of(scope.family()).epochs;
        lineage.learn(scope.clone(), &epochs.knowledge(Index(u64::MAX)));
        lineage
    }

    /// Returns the writes that this datacenter has copied, and its own writes up to `last`.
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

    /// Pairs a local row with its version. A write counts as this datacenter's own unless it
    /// happened no later than the index at which the row was copied.
    pub fn with_version(&self, row: CopiedRow) -> VersionedRow {
        let id = row.id();
        let epochs = &self.lines.of(id.family()).epochs;
        let stored = self.versions.get(&id);
        let mut version = RowVersion {
            created: epochs.write_at(row.create_index()),
            changed: epochs.write_at(row.modify_index()),
            branch: 0,
        };
        if let Some((copied, copied_at)) = stored {
            if row.create_index() <= *copied_at {
                version.created = copied.created;
                version.branch = copied.branch;
            }
            if row.modify_index() <= *copied_at {
                version.changed = copied.changed;
            }
        }
        VersionedRow { row, version }
    }

    /// True if the intention is among those that were most recently deleted in this datacenter.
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

    /// True if the token is among those that were most recently deleted in this datacenter. The
    /// lineage alone misses a revoked token that returns with another version, either from a backup
    /// without lineage or from a datacenter that holds only some tokens.
    pub fn was_revoked(&self, id: &RowId) -> bool {
        self.revoked.has(id)
    }

    /// Returns the tokens that were recently deleted in this datacenter, newest first.
    pub fn revoked(&self) -> impl Iterator<Item = &RowId> {
        self.revoked.after(Index(0)).map(|(_, id)| id)
    }

    pub(super) fn forget_conflicts(&mut self, scope: &CopyScope) {
        let ids: Vec<_> = self.conflicts(scope).map(|(id, _)| id.clone()).collect();
        for id in &ids {
            self.conflicts.remove(id);
        }
    }
}
