//! Versions of rows, and the sets of versions that a datacenter has seen.
//!
//! An epoch is a stretch of one cluster's log in which no write was lost. An election, a restore or
//! a recovery ends it and begins another, and each datacenter writes in epochs of its own. So an
//! epoch and an index identify one write in all datacenters.
//! Source: Preguiça et al., "Dotted Version Vectors" (2010).

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;
use tribune_sorted::{SortedMap, SortedSet};

use super::{CopyScope, RowFamily, RowId};
use crate::Index;

/// Identifies one write across datacenters. It also serves as a position in a source's changes.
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

/// Selects the low 32 bits of an epoch's id, which identify its era. The high 32 bits are random in
/// a leader's epoch, and all ones in the folded epoch.
const ERA_MASK: u64 = 0xffff_ffff;

/// The life of one cluster from its creation, a restore or a recovery until the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Era(u64);

impl Era {
    pub fn of(epoch: u64) -> Era {
        Era(epoch & ERA_MASK)
    }

    /// The id of the epoch into which the oldest epochs of this era are folded.
    pub(super) fn folded_epoch(self) -> u64 {
        !ERA_MASK | self.0
    }

    /// The id of a leader's epoch. Its highest bit is zero, so it is never the folded epoch.
    pub(super) fn leader_epoch(self, random: u64) -> u64 {
        ((random >> 1) & !ERA_MASK) | self.0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct RowVersion {
    /// The write that created the row. It distinguishes a token from an earlier one with the same
    /// id that was deleted.
    pub created: EpochIndex,
    pub changed: EpochIndex,
    /// Zero, until a copy keeps its own row and rejects a write of its source. From then on it is a
    /// random number that later versions inherit, because they lack that write although their
    /// lineage includes it.
    pub branch: u64,
}

/// A set of known writes, stored as the last known index of each epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VersionVector(pub SortedMap<u64, Index>);

impl VersionVector {
    /// True if the write is known. One datacenter may refer to a write by its leader's epoch, and
    /// another by the folded epoch, so both are checked.
    fn has(&self, write: EpochIndex) -> bool {
        let folded_epoch = write.era().folded_epoch();
        if write.epoch == folded_epoch {
            // The write's own epoch is forgotten, so it may be any epoch of the era.
            return self
                .ends()
                .any(|end| end.era() == write.era() && end.index >= write.index);
        }
        // Another leader's epoch proves nothing, because it may have reused the index.
        let reaches_write = |epoch| self.0.get(&epoch) >= Some(&write.index);
        reaches_write(write.epoch) || reaches_write(folded_epoch)
    }

    /// The last known write of each epoch.
    fn ends(&self) -> impl Iterator<Item = EpochIndex> {
        self.0.iter().map(|(epoch, index)| EpochIndex {
            epoch: *epoch,
            index: *index,
        })
    }

    fn forget_folded_epochs(&mut self) {
        let before = self.0.clone();
        self.0.retain(|epoch, index| {
            let folded_epoch = Era::of(*epoch).folded_epoch();
            let is_beyond_folded = before.get(&folded_epoch) < Some(&*index);
            *epoch == folded_epoch || is_beyond_folded
        });
    }
}

/// The writes that a datacenter has seen, for each set of rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lineage(SortedMap<CopyScope, VersionVector>);

impl Lineage {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if this lineage includes the given write of the row `id`.
    pub fn knows(&self, id: &RowId, write: EpochIndex) -> bool {
        self.0
            .iter()
            .any(|(scope, known)| scope.has(id) && known.has(write))
    }

    /// Returns the epochs in which this lineage includes writes that `other` lacks, in any scope.
    pub fn epochs_beyond<'a>(&'a self, other: &'a Lineage) -> impl Iterator<Item = u64> {
        let ends = self.0.values().flat_map(VersionVector::ends);
        ends.filter(|end| !other.0.values().any(|known| known.has(*end)))
            .map(|end| end.epoch)
    }

    /// True if both lineages include writes of the same era, which means that their datacenters
    /// belong to one federation.
    pub fn is_related_to(&self, other: &Lineage) -> bool {
        let other_eras = other.eras();
        self.eras().iter().any(|era| other_eras.contains(era))
    }

    /// True if this lineage includes all writes that `other` includes, regardless of scope.
    pub(super) fn covers(&self, other: &Lineage) -> bool {
        other.epochs_beyond(self).next().is_none()
    }

    /// True if this lineage includes writes for policies that it does not include for tokens.
    pub(super) fn skips_tokens(&self) -> bool {
        let Some(policies) = self.0.get(&CopyScope::Policies) else {
            return false;
        };
        let tokens = self.0.get(&CopyScope::Access);
        policies
            .ends()
            .any(|end| tokens.is_none_or(|tokens| !tokens.has(end)))
    }

    /// Returns the part of this lineage that concerns the rows in `wanted`.
    #[must_use]
    pub fn within(&self, wanted: &CopyScope) -> Lineage {
        let mut part = Lineage::default();
        for (scope, known) in &self.0 {
            if let Some(shared) = scope.shared_with(wanted) {
                part.learn(shared, known);
            }
        }
        part
    }

    pub fn merge(&mut self, other: &Lineage) {
        for (scope, known) in &other.0 {
            self.learn(scope.clone(), known);
        }
    }

    pub(super) fn learn(&mut self, scope: CopyScope, more: &VersionVector) {
        for (epoch, index) in &more.0 {
            let known = self.0.entry(scope.clone()).or_default();
            let last_index = known.0.entry(*epoch).or_default();
            *last_index = (*last_index).max(*index);
        }
    }

    /// Drops the epochs whose writes are also known under the name of a folded epoch.
    pub(super) fn forget_folded_epochs(&mut self) {
        for known in self.0.values_mut() {
            known.forget_folded_epochs();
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
            .flat_map(VersionVector::ends)
            .map(EpochIndex::era)
            .collect()
    }
}
