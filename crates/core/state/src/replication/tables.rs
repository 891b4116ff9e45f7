//! The state of replication (`Copy` in type names) between datacenters: what this one replicates,
//! how far that has got, and where its rows differ from those of their source.
//!
//! - Rows are of three *families*: ACL objects, configuration entries and keys. A *scope* is all or
//!   part of one family. A *stream* replicates one scope from one source datacenter.
//! - An *epoch* is a stretch of one cluster's log. Each election, restore or recovery begins a new
//!   one. An epoch and an index together identify a write across all datacenters.
//! - A *lineage* is a set of known writes. It consists of version vectors, which hold the last
//!   index seen in each epoch.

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

/// The highest possible log index. Pass it to a function that takes the last index to include, in
/// order to include the whole log.
const END_OF_LOG: Index = Index(u64::MAX);

#[derive(Clone, Debug, Default)]
pub struct CopyTables {
    /// The bookkeeping that lets other datacenters replicate the writes made in this one.
    pub(super) lines: Lines,
    /// Version vectors that say how far this datacenter has replicated the writes of other
    /// datacenters. An incoming row names the write that last changed it, so the vectors tell
    /// whether that write is new or has been seen before.
    pub(super) learned: Lineage,
    /// For each row that was replicated from another datacenter, the version that it had there and
    /// the local index at which it was stored. A row with a higher modify index has since been
    /// changed locally.
    pub(super) versions: Table<RowId, (RowVersion, Index)>,
    pub(super) conflicts: Table<RowId, Conflict>,
    pub(super) streams: SortedMap<CopyScope, Stream>,
    /// Replicated changes that must take effect together, but are too large for one log entry. They
    /// arrive in several entries, and wait here until the last of those is applied.
    pub(super) staged: SortedMap<CopyScope, Queue<RowChange>>,
    /// The keys and prefixes whose old values were purged most recently, each with the index of the
    /// purge. Datacenters that replicate these keys purge their old values too.
    pub(super) purges: Table<KeyOrPrefix, Index>,
    /// The global ACL tokens that were deleted most recently in this datacenter, up to 10,000. They
    /// are remembered so that replication cannot bring a revoked token back.
    pub(super) revoked: RecentRows,
    pub(super) deleted_intentions: Table<IntentionId, Deletion>,
    /// The time at which each recently deleted auth method was last deleted in this datacenter, in
    /// milliseconds since 1970, by the method's name in lower case. If replication later delivers a
    /// token that a deleted method had issued, this table shows that the token must be revoked. A
    /// restore keeps the table, so that those tokens stay revoked.
    pub(super) deleted_methods: Table<String, u64>,
    /// The index of the last command that erased old values of KV keys, or changed how many old
    /// values are kept. Datacenters that replicate the keys must hear of such a command, but it
    /// does not raise the index of the KV table.
    pub(crate) erased_at: Index,
    /// Which datacenter is the primary. If an operator has promoted a datacenter to primary, this
    /// includes the details of that promotion.
    pub(super) ownership: Option<Ownership>,
    /// The `primary_datacenter` setting that each server has reported, by Raft id. A changed
    /// setting takes effect, and is stored in `ownership`, once a majority of the servers report
    /// it. A server without an entry is assumed to have the value that is in effect.
    pub(super) configured: SortedMap<u64, String>,
    /// The index at which the replication setup last changed. The setup says which datacenter is
    /// the primary, and what this datacenter replicates from where.
    pub(super) reconciled_at: Index,
}

/// What other datacenters need in order to replicate this datacenter's writes, kept separately for
/// ACL objects, configuration entries and KV keys.
#[derive(Clone, Debug, Default)]
pub(super) struct Lines {
    access: Line,
    entries: Line,
    keys: Line,
}

/// What other datacenters need to know in order to replicate this datacenter's own writes to one
/// kind of row, such as ACL objects.
#[derive(Clone, Debug, Default)]
pub(super) struct Line {
    /// A random id for the writes after each election, restore or recovery. If the cluster loses
    /// writes and reuses their indexes, the ids tell the new writes from the lost ones.
    pub epochs: Epochs,
    /// The rows that changed recently, so that only those have to be sent.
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
    /// The name of the datacenter from which the rows are replicated.
    pub source: String,
    /// True if this datacenter does not replicate all ACL tokens from `source`, but only fetches
    /// those that clients use here.
    pub lacks_tokens: bool,
}

/// The settings and progress of replicating one set of rows, such as the keys under a prefix, from
/// another datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Stream {
    pub settings: StreamSettings,
    /// The local log index at which the replicated rows last changed.
    ///
    /// A server compares the other datacenter's rows with the local ones, and proposes the
    /// differences as a Raft command. That command carries the revision that the server saw. It is
    /// ignored if the revision has changed since, because the differences may be outdated.
    pub revision: Index,
    /// A long list of replicated changes is stored in parts, one per log entry. This holds the id
    /// of the list that is being stored, and the number of the part that must come next.
    pub next_part: Option<(u64, u64)>,
    /// The point in the other datacenter's log up to which its changes have been replicated. If
    /// this is `None`, all its rows must be fetched and compared with the local ones.
    pub cursor: Option<EpochIndex>,
    /// True while the datacenter from which we replicate has no past writes in common with this
    /// one, for example because it is an unrelated cluster.
    pub is_foreign: bool,
    /// The datacenters further up the chain of replication. If we replicate from B, and B
    /// replicates the same data from A, this lists A.
    pub upstream: Vec<String>,
}

impl Stream {
    /// Forgets how far replication has got, so that all rows are fetched from the other datacenter
    /// and compared again. This is needed when the rows have been changed locally.
    ///
    /// Replicated changes that are still on their way are rejected, because they were computed for
    /// the old rows.
    pub(super) fn lose_cursor(&mut self, index: Index) {
        self.cursor = None;
        self.next_part = None;
        self.revision = index;
    }
}

/// Records that a replicated row differs between this datacenter and the one that it replicates
/// from. The record lets an operator choose which version to keep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Conflict {
    pub kind: ConflictKind,
    /// Of the two conflicting versions of a replicated row, the one that this datacenter does not
    /// use. For `ConflictKind::Replaced`, that is the overwritten local row. Otherwise it is the
    /// other datacenter's row.
    pub other: Option<VersionedRow>,
}

/// Says how a row differs between this datacenter and the one that it replicates from. Variants are
/// appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ConflictKind {
    /// The row exists only here. The datacenter from which we replicate never had it.
    OnlyHere,
    /// The row exists only in the datacenter from which we replicate. Either it was deleted here,
    /// or we refused to replicate it because that datacenter turned out to be an unrelated cluster.
    OnlyThere,
    /// Both datacenters have the row, but the local row has a change that the remote datacenter
    /// never saw. The local row is kept.
    Differs,
    /// Both datacenters have changed the row, and the replicated version has overwritten the local
    /// one, which the conflict saves for the operator. This happens when keeping the local version
    /// could be unsafe, for example because the replicated change revokes a permission.
    Replaced,
}

/// One change that replication from another datacenter makes to the local rows. Variants are
/// appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum RowChange {
    Put(CopiedRow, RowVersion),
    /// Stores a row that this datacenter has computed itself, for example by merging a local and a
    /// replicated row.
    ///
    /// The content is new, so it counts as a write of this datacenter. The `changed` field of the
    /// `RowVersion` is therefore ignored, and is set to the log entry that stores the row.
    Merge(CopiedRow, RowVersion),
    Delete(RowId),
    /// Leaves the content of a row as it is, and only updates the record of which writes created
    /// and last changed it. For example, the local row may already equal the replicated one. It
    /// then takes over that row's version, so that later comparisons do not mistake it for a local
    /// edit.
    Confirm(RowId, RowVersion),
    /// Records for the operator that the row differs from the one in the datacenter from which we
    /// replicate. `None` removes that record.
    Conflict(RowId, Option<Conflict>),
}

impl CopyTables {
    /// True once the cluster tracks which writes it has made and which it has replicated from other
    /// datacenters. Tracking starts when all its servers support it.
    pub fn has_begun(&self) -> bool {
        // Tracking of writes begins by giving the existing Raft log an id, which becomes the first
        // element of `epochs`. That happens for all kinds of rows together, so checking the keys is
        // enough.
        let Epochs(epochs) = &self.lines.of(RowFamily::Keys).epochs;
        !epochs.is_empty()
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

    /// True if the datacenter from which we replicate never had this row. Clients are allowed to
    /// delete the row here in that case, although replicated rows are read-only.
    pub fn is_only_here(&self, id: &RowId) -> bool {
        self.conflict(id)
            .is_some_and(|conflict| conflict.kind == ConflictKind::OnlyHere)
    }

    /// True once this datacenter has replicated rows in `scope`, and has stored the source's
    /// version vectors, which say which writes those rows include. False if it has never replicated
    /// those rows, or only with an older version of Tribune, which has no version vectors.
    pub fn has_learned(&self, scope: &CopyScope) -> bool {
        self.learned
            .parts()
            .any(|(learned_scope, _)| learned_scope.shared_with(scope).is_some())
    }

    /// True if this datacenter is about to fetch all ACL objects again, and has missed changes to
    /// the primary's tokens because token replication was off for a time. Turning token replication
    /// on again leads to this state, until that fetch is complete.
    ///
    /// To find out whether token replication is off at the moment, use
    /// `StreamSettings::lacks_tokens`.
    pub fn has_skipped_tokens(&self) -> bool {
        let stream = self.streams.get(&CopyScope::Access);
        let must_fetch_all = stream.is_some_and(|stream| stream.cursor.is_none());
        must_fetch_all && self.learned.skips_tokens()
    }

    /// If the rows in `scope` are read-only because they are replicated from another datacenter,
    /// returns the state of that replication.
    ///
    /// Not all replicated rows are read-only. If the other datacenter runs an older version of
    /// Tribune, its changes are applied here with the same commands that clients use. The rows must
    /// then stay writable, so this returns `None`.
    pub fn guarded(&self, scope: &CopyScope) -> Option<&Stream> {
        let stream = self.streams.get(scope)?;
        self.source_runs_recent_version(scope).then_some(stream)
    }

    /// True if the source of the rows in `scope` is known to run a version of Tribune that tracks
    /// writes with version vectors. There are two signs of that:
    ///
    /// - An operator has promoted a new primary, which older versions cannot do. This says nothing
    ///   about KV keys, because their source need not be the primary.
    /// - The source has already sent us its version vectors.
    fn source_runs_recent_version(&self, scope: &CopyScope) -> bool {
        // A claim is the announcement that a datacenter has been promoted to primary.
        let was_any_promoted = self
            .ownership()
            .is_some_and(|ownership| ownership.claim.is_some());
        let is_source_primary = scope.family() != RowFamily::Keys;
        (was_any_promoted && is_source_primary) || self.has_learned(scope)
    }

    /// Returns version vectors that cover all writes in `scope` that this datacenter has made or
    /// replicated.
    pub fn seen(&self, scope: &CopyScope) -> Lineage {
        self.lineage(scope, END_OF_LOG)
    }

    /// Returns version vectors that cover the writes in `scope` that this datacenter has made
    /// itself.
    pub fn written(&self, scope: &CopyScope) -> Lineage {
        let mut lineage = Lineage::default();
        let epochs = &self.lines.of(scope.family()).epochs;
        lineage.learn(scope.clone(), &epochs.knowledge(END_OF_LOG));
        lineage
    }

    /// Returns version vectors that cover the writes in `scope` that this datacenter has
    /// replicated, and its own writes up to the index `last`.
    pub(super) fn lineage(&self, scope: &CopyScope, last: Index) -> Lineage {
        let mut lineage = self.learned.within(scope);
        let epochs = &self.lines.of(scope.family()).epochs;
        lineage.learn(scope.clone(), &epochs.knowledge(last));
        lineage
    }

    /// Returns the ids of this datacenter's epochs from `index` on, newest first. An epoch is a
    /// stretch of the log between elections, restores or recoveries.
    ///
    /// A client agent that follows changes presents the last index that it has seen, with its
    /// epoch. If that epoch is not in this list, the cluster may have lost writes that the agent
    /// has seen.
    pub(crate) fn epochs_since(&self, index: Index) -> impl Iterator<Item = u64> {
        // ACL objects have their own list of epochs (stretches of the log between elections,
        // restores and recoveries), because they can be restored alone. They are not streamed to
        // client agents, so use the list for KV keys, which begins a new epoch at every full
        // restore.
        self.lines.of(RowFamily::Keys).epochs.since(index)
    }

    /// Returns the globally unique id of the write that this datacenter made at `index`.
    pub(crate) fn own_write(&self, family: RowFamily, index: Index) -> EpochIndex {
        self.lines.of(family).epochs.write_at(index)
    }

    /// Pairs a local row with its version, which identifies the write that created the row and the
    /// write that last changed it.
    ///
    /// For a replicated row, those are the original writes in the other datacenter. If the row has
    /// since been changed or recreated in this datacenter, the local write is named instead.
    pub fn with_version(&self, row: CopiedRow) -> VersionedRow {
        let id = row.id();
        let epochs = &self.lines.of(id.family()).epochs;
        let mut version = RowVersion {
            created: epochs.write_at(row.create_index()),
            changed: epochs.write_at(row.modify_index()),
            branch: RowVersion::NO_BRANCH,
        };
        if let Some((source_version, copied_at)) = self.versions.get(&id) {
            let was_recreated_here = row.create_index() > *copied_at;
            let was_changed_here = row.modify_index() > *copied_at;
            if !was_recreated_here {
                version.created = source_version.created;
                version.branch = source_version.branch;
            }
            if !was_changed_here {
                version.changed = source_version.changed;
            }
        }
        VersionedRow { row, version }
    }

    /// True if this datacenter remembers that the intention was deleted. It remembers the last
    /// 1,024 deletions, so that merging its intentions with another datacenter's does not bring a
    /// deleted one back.
    pub fn has_deleted(&self, id: &IntentionId) -> bool {
        self.deleted_intentions.contains_key(id)
    }

    /// True if this datacenter has deleted the intention, and the datacenter from which we
    /// replicate may not have seen that deletion. For example, we may have deleted it while we were
    /// still the primary. The other datacenter's copy of the intention is then outdated, and must
    /// not be brought back here.
    ///
    /// `source` is the lineage of the writes that the other datacenter has seen.
    pub fn has_unseen_deletion(&self, id: &IntentionId, source: &Lineage) -> bool {
        self.deleted_intentions.get(id).is_some_and(|deletion| {
            if deletion.is_own {
                let write = self.own_write(RowFamily::Entries, deletion.index);
                !source.knows(&RowId::Entry(id.entry.clone()), write)
            } else {
                // We learned of the intention's deletion through replication, and did not record
                // which write caused it. So `source` is known to include the deletion only if it
                // includes every write to configuration entries that we have replicated.
                let replicated_writes = self.learned.within(&CopyScope::Entries);
                !source.covers(&replicated_writes)
            }
        })
    }

    /// True if this datacenter remembers that the token was revoked. It remembers up to 10,000
    /// global tokens. Replication asks this so that it does not bring a revoked token back.
    ///
    /// Checking whether we have already seen the write that created the token is not enough. For
    /// example, if the primary restores a backup that does not record the origin of its rows, a
    /// revoked token in that backup looks like a new write.
    pub fn was_revoked(&self, id: &RowId) -> bool {
        self.revoked.has(id)
    }

    /// Returns the global tokens that were recently deleted in this datacenter, newest first.
    pub fn revoked(&self) -> impl Iterator<Item = &RowId> {
        let start_of_log = Index(0);
        self.revoked.after(start_of_log).map(|(_, id)| id)
    }

    pub(super) fn forget_conflicts(&mut self, scope: &CopyScope) {
        let ids: Vec<_> = self.conflicts(scope).map(|(id, _)| id.clone()).collect();
        for id in &ids {
            self.conflicts.remove(id);
        }
    }
}
