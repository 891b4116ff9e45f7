//! Tracks which writes a datacenter has seen, so that replication can tell which row is newer.
//!
//! An epoch is a stretch of one cluster's log in which no write was lost. An election, a restore or
//! a recovery ends it and begins another, and each datacenter writes in epochs of its own. So an
//! epoch and an index identify one write in all datacenters.
//!
//! An era is all epochs between two restores or recoveries. To save space, the old epochs of an era
//! are merged ("folded") under one id. An epoch id has the era in its low 32 bits.
//! A scope is a set of rows, such as one key prefix. Its family is the kind of row, such as keys.
//!
//! Source: Preguiça et al., "Dotted Version Vectors" (2010).

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;
use tribune_sorted::{SortedMap, SortedSet};

use super::{CopyScope, RowFamily, RowId};
use crate::Index;

/// Identifies one write across all datacenters. As a position, it names the last write that a
/// datacenter has replicated from another one.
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

/// Selects the low 32 bits of an epoch id, the id that a Raft leader attaches to its writes. These
/// bits (the era) change only when the cluster is restored or recovered.
///
/// The high 32 bits are random for each elected leader. To save space, they are later replaced with
/// all ones, so that old leaders share one id.
const ERA_MASK: u64 = 0xffff_ffff;

/// A period in a cluster's history. It begins when the cluster is created, restored from a backup
/// or recovered, and ends at the next restore or recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Era(u64);

impl Era {
    pub fn of(epoch: u64) -> Era {
        Era(epoch & ERA_MASK)
    }

    /// Returns the id that the writes of old Raft leaders share. Each leader tags its writes with
    /// an id of its own, but only the most recent ids are kept, to save space.
    pub(super) fn folded_epoch(self) -> u64 {
        let high_bits_all_ones = !ERA_MASK;
        high_bits_all_ones | self.0
    }

    /// Builds the random id with which a new Raft leader tags its writes. The highest bit is zero,
    /// so the id cannot collide with the one that is reserved for old leaders (`folded_epoch`).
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
    /// A random number that is set when a datacenter rejects a replicated write and keeps its own
    /// row. It is zero if that has never happened. Later versions of the row inherit it.
    ///
    /// The rejected write still enters the datacenter's version vector, as if it had been applied.
    /// So other datacenters would take the row for a later edit of that write. To prevent that,
    /// `is_other_branch` in the crate `federation` compares this number with their own row's.
    pub branch: u64,
}

/// Summarizes which writes a datacenter has made or replicated. Every write carries an epoch id,
/// which changes with each election, restore or recovery in the datacenter that made it. This maps
/// each epoch id to the highest log index seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VersionVector(pub SortedMap<u64, Index>);

impl VersionVector {
    /// True if this version vector includes `write`.
    ///
    /// A write is identified by its index and by the id of the Raft leader that made it. To save
    /// space, the ids of old leaders are later replaced with one shared id, `folded_epoch`. Both
    /// ids are therefore checked.
    fn has(&self, write: EpochIndex) -> bool {
        let folded_epoch = write.era().folded_epoch();
        if write.epoch == folded_epoch {
            // The write's leader is no longer known, so accept any leader of the same era. This is
            // inexact: the loss of such an old write goes unnoticed, which ADR 34 accepts.
            return self
                .last_writes()
                .any(|last| last.era() == write.era() && last.index >= write.index);
        }
        // Look only under the id of the leader that made the write, and under the id that old
        // leaders share (`folded_epoch`). Any other leader may have lost the write and reused its
        // index.
        self.reaches(write.epoch, write.index) || self.reaches(folded_epoch, write.index)
    }

    /// True if the highest log index that is recorded under the key `epoch` is at least `index`.
    fn reaches(&self, epoch: u64, index: Index) -> bool {
        self.0.get(&epoch).is_some_and(|last| *last >= index)
    }

    /// Returns the entries of this version vector. Each identifies the last write that was seen
    /// from one Raft leader, or from several old leaders that share an id.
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

    /// Returns the epoch ids of the writes that `self` has seen and `other` has not. A write counts
    /// as seen if any of the version vectors in `other` includes it.
    ///
    /// Scopes are ignored, so both sides must already be limited to the same rows, as by `within`.
    pub fn epochs_beyond<'a>(&'a self, other: &'a Lineage) -> impl Iterator<Item = u64> {
        let last_writes = self.0.values().flat_map(VersionVector::last_writes);
        last_writes
            .filter(|write| !other.0.values().any(|vector| vector.has(*write)))
            .map(|write| write.epoch)
    }

    /// True if the datacenters that `self` and `other` describe have a common history, and so
    /// belong to one federation. That is the case if both have seen writes from the same cluster. A
    /// cluster counts as a new one after each restore or recovery.
    pub fn is_related_to(&self, other: &Lineage) -> bool {
        let other_eras = other.eras();
        self.eras().iter().any(|era| other_eras.contains(era))
    }

    /// True if every write in `other` is included in at least one of the version vectors of `self`.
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
        // `Access` covers policies, roles and tokens. So a write that only `Policies` has seen was
        // replicated without the tokens.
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

    /// Adds the writes in `more` to the version vector for the data in `scope`.
    pub(super) fn learn(&mut self, scope: CopyScope, more: &VersionVector) {
        for (epoch, index) in &more.0 {
            let vector = self.0.entry(scope.clone()).or_default();
            let last_index = vector.0.entry(*epoch).or_default();
            *last_index = (*last_index).max(*index);
        }
    }

    /// Removes redundant entries from the version vectors. A vector has one entry for each recent
    /// Raft leader, and a shared entry for older leaders. A leader's own entry is redundant once
    /// the shared entry has reached the same index.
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
