//! Tracks which writes a datacenter has seen, so that replication can tell which row is newer.
//!
//! An epoch is a stretch of one cluster's log in which no write was lost. An election, a restore or
//! a recovery ends it and begins another, and each datacenter writes in epochs of its own. So an
//! epoch and an index identify one write in all datacenters.
//!
//! An era is all epochs between two restores or recoveries. To save space, the old epochs of an era
//! are merged ("folded") under one id. An epoch id has the era in its low 32 bits.
//!
//! Source: Preguiça et al., "Dotted Version Vectors" (2010).

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;
use tribune_sorted::{SortedMap, SortedSet};

use super::{CopyScope, RowFamily, RowId};
use crate::Index;

/// Identifies one write across all datacenters, by its index and the id of the stretch of the Raft
/// log (the epoch) that contains it. A datacenter also uses this type to record how far it has
/// replicated from another one.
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

/// Selects the low 32 bits of an epoch id. An epoch is a stretch of the log, and an era is all
/// epochs between two restores or recoveries. The low bits identify the era.
///
/// The high 32 bits are random if an election began the epoch. They are all ones in the id under
/// which old epochs are merged.
const ERA_MASK: u64 = 0xffff_ffff;

/// A period in a cluster's history. It begins when the cluster is created, restored from a backup
/// or recovered, and ends at the next restore or recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Era(u64);

impl Era {
    pub fn of(epoch: u64) -> Era {
        Era(epoch & ERA_MASK)
    }

    /// Returns the id that the oldest stretches of the log (epochs) share once they have been
    /// merged to save space. Each period between two restores or recoveries has one merged id.
    pub(super) fn folded_epoch(self) -> u64 {
        let high_bits_all_ones = !ERA_MASK;
        high_bits_all_ones | self.0
    }

    /// Builds the id for a new leader's stretch of the log (its epoch). The highest bit is zero, so
    /// the id never equals the result of `folded_epoch`.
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
    /// Zero, until a replicating datacenter rejects an incoming write and keeps its own row. It
    /// then stores a random number here, which later changes of the row inherit.
    ///
    /// The rejected write is still marked as seen. Without this number, other datacenters would
    /// assume that the kept row supersedes that write.
    pub branch: u64,
}

/// Summarizes which writes a datacenter has made or replicated. For each stretch of a Raft log
/// between elections, restores or recoveries (an epoch), it stores the highest index seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VersionVector(pub SortedMap<u64, Index>);

impl VersionVector {
    /// True if this version vector includes `write`.
    ///
    /// A write is identified by its index and by an id for its leader's stretch of the log (the
    /// epoch). Old epochs are later merged under one id, `folded_epoch`. Datacenters may thus use
    /// either id for the same write, so both are checked.
    fn has(&self, write: EpochIndex) -> bool {
        let folded_epoch = write.era().folded_epoch();
        if write.epoch == folded_epoch {
            // The write is so old that the id of its leader's stretch of the log has been replaced
            // by a shared one. So compare its index with every stretch from the same period between
            // restores or recoveries.
            return self
                .last_writes()
                .any(|last| last.era() == write.era() && last.index >= write.index);
        }
        // Having seen this index under a different leader does not prove that we have seen the
        // write. That leader may have lost the write and reused its index.
        self.reaches(write.epoch, write.index) || self.reaches(folded_epoch, write.index)
    }

    /// True if the vector has an entry for `epoch`, and that entry is at least `index`.
    fn reaches(&self, epoch: u64, index: Index) -> bool {
        self.0.get(&epoch).is_some_and(|last| *last >= index)
    }

    /// Returns the entries of the vector: the last write seen in each stretch of a Raft log.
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

    /// True if the datacenter that `self` describes has made or replicated `write` to the row `id`.
    pub fn knows(&self, id: &RowId, write: EpochIndex) -> bool {
        self.0
            .iter()
            .any(|(scope, vector)| scope.has(id) && vector.has(write))
    }

    /// Finds the writes that `self` includes and `other` lacks, and returns the ids of the
    /// stretches of the log (epochs) that contain them. It does not matter for which kind of data a
    /// write is recorded.
    pub fn epochs_beyond<'a>(&'a self, other: &'a Lineage) -> impl Iterator<Item = u64> {
        let last_writes = self.0.values().flat_map(VersionVector::last_writes);
        last_writes
            .filter(|write| !other.0.values().any(|vector| vector.has(*write)))
            .map(|write| write.epoch)
    }

    /// True if `self` and `other` both include writes from one cluster, with no restore or recovery
    /// between those writes. The datacenters that they describe then belong to one federation.
    pub fn is_related_to(&self, other: &Lineage) -> bool {
        let other_eras = other.eras();
        self.eras().iter().any(|era| other_eras.contains(era))
    }

    /// True if `self` includes every write that `other` includes. It does not matter for which kind
    /// of data a write is recorded.
    pub(super) fn covers(&self, other: &Lineage) -> bool {
        other.epochs_beyond(self).next().is_none()
    }

    /// True if the datacenter has replicated ACL policies and roles further than it has replicated
    /// tokens. This happens while token replication is off.
    pub(super) fn skips_tokens(&self) -> bool {
        let Some(policies) = self.0.get(&CopyScope::Policies) else {
            return false;
        };
        let tokens = self.0.get(&CopyScope::Access);
        policies
            .last_writes()
            .any(|write| tokens.is_none_or(|tokens| !tokens.has(write)))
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

    /// Adds all writes that `other` includes.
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

    /// Removes redundant entries from the version vectors. Old stretches of a log (epochs) are
    /// merged under one id, and an epoch's own entry is redundant once the entry for the merged id
    /// has reached the same index.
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
