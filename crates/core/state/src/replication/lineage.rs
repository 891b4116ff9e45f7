//! Tracks which writes a datacenter has seen, so that replication can tell which row is newer.
//!
//! An epoch is a stretch of one cluster's log in which no write was lost. An election, a restore or
//! a recovery ends it and begins another, and each datacenter writes in epochs of its own. So an
//! epoch and an index identify one write in all datacenters.
//!
//! An era is all epochs between two restores or recoveries. To save space, the old epochs of an era
//! are merged ("folded") under one id. An epoch id has the era in its low 32 bits.
//! A scope is a set of rows, such as one key prefix. Its family is the kind of row, such as keys.
//! Source: Preguiça et al., "Dotted Version Vectors" (2010).

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;
use tribune_sorted::{SortedMap, SortedSet};

use super::{CopyScope, RowFamily, RowId};
use crate::Index;

/// Identifies one write across all datacenters, by its epoch and its log index. The index alone is
/// not enough, because a cluster that loses writes reuses their indexes.
///
/// This type also says how far replication has got, by naming the last replicated write.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub struct EpochIndex {
    pub epoch: u64,
    pub index: Index,
}

impl EpochIndex {
    pub fn era(self) -> Era {
        Era::of(self.epoch)
    }
}

/// The bits of an epoch id that identify its `Era`, the part of a cluster's log between two
/// restores or recoveries. Elections divide an era into epochs, which the high 32 bits tell apart.
const ERA_MASK: u64 = 0xffff_ffff;

/// A period in a cluster's history. It begins when the cluster is created, restored from a backup
/// or recovered, and ends at the next restore or recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Era(u64);

impl Era {
    pub fn of(epoch: u64) -> Era {
        Era(epoch & ERA_MASK)
    }

    /// Returns the reserved id under which the oldest epochs of this era are merged to save space.
    /// An era lasts from one restore or recovery to the next, and each election within it begins a
    /// new epoch.
    pub(super) fn folded_epoch(self) -> u64 {
        let high_bits_all_ones = !ERA_MASK;
        high_bits_all_ones | self.0
    }

    /// Builds the epoch id for a new Raft leader, with the high 32 bits from `random` and this era
    /// in the low 32 bits.
    ///
    /// The highest bit is zero, so that the result cannot equal the reserved id from
    /// `folded_epoch`, whose high bits are all ones.
    pub(super) fn leader_epoch(self, random: u64) -> u64 {
        let without_highest_bit = random >> 1;
        (without_highest_bit & !ERA_MASK) | self.0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct RowVersion {
    /// The write that created the row. It distinguishes a token from an earlier one with the same
    /// id that was deleted.
    pub created: EpochIndex,
    /// The most recent write to the row.
    pub changed: EpochIndex,
    /// A random number that marks a row as diverged, or zero. It is set when a datacenter keeps its
    /// own content in a conflict, and later versions of the row inherit it.
    ///
    /// That datacenter's version vector still includes the rejected write, so other datacenters
    /// would take the kept row for newer and overwrite theirs. A differing `branch` tells them that
    /// the two rows conflict.
    pub branch: u64,
}

impl RowVersion {
    /// The `branch` of a row that has never been kept in a conflict.
    pub const NO_BRANCH: u64 = 0;
}

/// Summarizes which writes a datacenter has made or replicated. Each cluster's log is divided into
/// epochs, the stretches between elections, restores and recoveries. This maps the id of each epoch
/// to the highest log index seen in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VersionVector(pub SortedMap<u64, Index>);

impl VersionVector {
    /// True if this version vector includes `write`.
    ///
    /// A write is normally identified by its log index and by the id of its leader's epoch (time in
    /// office). To save space, very old epochs are merged under one id, so that only the index
    /// tells their writes apart. The result can then be wrong if servers were restarted from old
    /// disk images and reused the index. ADR 34 in `docs/adr` accepts this risk for such old
    /// writes.
    fn has(&self, write: EpochIndex) -> bool {
        let folded_epoch = write.era().folded_epoch();
        if write.epoch == folded_epoch {
            // `write` is so old that the id of its leader's epoch was replaced by an id that many
            // old leaders share. `self` may still list it under the original id, which we cannot
            // recover. So assume that `self` includes the write if it has reached the write's index
            // under any leader of the same era (the time between two restores or recoveries).
            return self
                .last_writes()
                .any(|last| last.era() == write.era() && last.index >= write.index);
        }
        // Look for the entry of the leader that made the write, and for `folded_epoch`, into which
        // the entries of old leaders are merged. The entry of any other leader does not show that
        // the write was seen, because that leader may have lost the write and reused its index.
        self.reaches(write.epoch, write.index) || self.reaches(folded_epoch, write.index)
    }

    /// True if this version vector has reached at least the log index `index` in the given epoch.
    fn reaches(&self, epoch: u64, index: Index) -> bool {
        self.0.get(&epoch).is_some_and(|last| *last >= index)
    }

    /// Returns the last write that this version vector includes from each epoch (a stretch of one
    /// cluster's log between elections, restores or recoveries).
    fn last_writes(&self) -> impl Iterator<Item = EpochIndex> {
        self.0.iter().map(|(epoch, index)| EpochIndex {
            epoch: *epoch,
            index: *index,
        })
    }

    fn forget_folded_epochs(&mut self) {
        let before = self.clone();
        self.0.retain(|epoch, index| {
            let folded_epoch = Era::of(*epoch).folded_epoch();
            let is_beyond_folded = !before.reaches(folded_epoch, *index);
            *epoch == folded_epoch || is_beyond_folded
        });
    }
}

/// Summarizes which writes a datacenter has made or replicated. It has one version vector for each
/// kind of replicated data, such as ACL objects or the keys under one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lineage(SortedMap<CopyScope, VersionVector>);

impl Lineage {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if this datacenter has seen `write`, either by making it or through replication. `id`
    /// is the row that the write changed.
    pub fn knows(&self, id: &RowId, write: EpochIndex) -> bool {
        self.0
            .iter()
            .any(|(scope, vector)| scope.has(id) && vector.has(write))
    }

    /// Finds the writes that `self` includes and `other` does not, and returns the ids of their
    /// epochs (the stretches of a cluster's log in which they were made).
    ///
    /// First use `within` to limit both arguments to the same set of rows, such as one key prefix.
    /// This function ignores which rows a version vector describes. So if `other` had replicated
    /// one set of rows further than another, the writes that it lacks could go unnoticed.
    pub fn epochs_beyond<'a>(&'a self, other: &'a Lineage) -> impl Iterator<Item = u64> {
        let last_writes = self.0.values().flat_map(VersionVector::last_writes);
        last_writes
            .filter(|write| !other.0.values().any(|vector| vector.has(*write)))
            .map(|write| write.epoch)
    }

    /// True if the two datacenters that `self` and `other` describe belong to one federation. That
    /// is the case if both have seen writes from the same era, which is one cluster's history
    /// between two restores or recoveries.
    ///
    /// A restored datacenter stays related to its federation, because a backup includes the eras
    /// that the datacenter had seen.
    pub fn is_related_to(&self, other: &Lineage) -> bool {
        let other_eras = other.eras();
        self.eras().iter().any(|era| other_eras.contains(era))
    }

    /// True if every write in `other` is included in at least one of the version vectors of `self`.
    /// This ignores which rows a vector describes, so first use `within` to limit both arguments to
    /// the same set of rows.
    pub(super) fn covers(&self, other: &Lineage) -> bool {
        let mut unseen_by_self = other.epochs_beyond(self);
        unseen_by_self.next().is_none()
    }

    /// True if the replication of ACL tokens lags behind that of policies and roles. This happens
    /// while token replication is off.
    pub(super) fn skips_tokens(&self) -> bool {
        let Some(policies) = self.0.get(&CopyScope::Policies) else {
            return false;
        };
        // `Policies` tracks the replication of ACL objects without tokens, and `Access` tracks it
        // with tokens. While token replication is off, only `Policies` advances. So if `Policies`
        // includes a write that `Access` lacks, changes to tokens may be missing.
        let with_tokens = self.0.get(&CopyScope::Access);
        policies
            .last_writes()
            .any(|write| with_tokens.is_none_or(|vector| !vector.has(write)))
    }

    /// Returns the version vectors that apply to the rows in `wanted`, and leaves out the rest.
    #[must_use]
    pub fn within(&self, wanted: &CopyScope) -> Lineage {
        let mut part = Lineage::default();
        for (scope, vector) in &self.0 {
            if let Some(shared) = scope.shared_with(wanted) {
                part.learn(shared, vector);
            }
        }
        part
    }

    /// Merges the version vectors of `other` into `self`, by keeping the higher index for each
    /// entry.
    pub fn merge(&mut self, other: &Lineage) {
        for (scope, vector) in &other.0 {
            self.learn(scope.clone(), vector);
        }
    }

    /// Records that the writes in the version vector `more` have been seen for the rows in `scope`.
    pub(super) fn learn(&mut self, scope: CopyScope, more: &VersionVector) {
        for (epoch, index) in &more.0 {
            let vector = self.0.entry(scope.clone()).or_default();
            let last_index = vector.0.entry(*epoch).or_default();
            *last_index = (*last_index).max(*index);
        }
    }

    /// Removes redundant entries from the version vectors.
    ///
    /// A vector maps each epoch (one leader's stretch of the log) to the last index seen in it. A
    /// datacenter merges its oldest epochs under one shared id, so a vector may list both an
    /// epoch's original id and the shared id. The original id is removed if its index is no higher
    /// than that of the shared id.
    pub(super) fn forget_folded_epochs(&mut self) {
        for vector in self.0.values_mut() {
            vector.forget_folded_epochs();
        }
    }

    pub(super) fn forget(&mut self, family: RowFamily) {
        self.0.retain(|scope, _| scope.family() != family);
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = (&CopyScope, &VersionVector)> {
        self.0.iter()
    }

    fn eras(&self) -> SortedSet<Era> {
        self.0
            .values()
            .flat_map(VersionVector::last_writes)
            .map(EpochIndex::era)
            .collect()
    }
}
