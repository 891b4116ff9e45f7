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

/// Identifies one write across all datacenters, by its log index and its epoch. An epoch is a
/// stretch of one cluster's log, and has a random id. Each election, restore or recovery begins a
/// new epoch.
///
/// This type is also used to say how far replication has got. It then identifies the last write
/// that one datacenter has replicated from another.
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

/// Datacenters identify a write by its log index and by a 64-bit epoch id, which changes with each
/// Raft leader. This mask selects the low 32 bits of that id, called the era.
///
/// The era stays the same from leader to leader, and changes only when the cluster is restored or
/// recovered. The high 32 bits tell the leaders of one era apart.
const ERA_MASK: u64 = 0xffff_ffff;

/// A period in a cluster's history. It begins when the cluster is created, restored from a backup
/// or recovered, and ends at the next restore or recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Era(u64);

impl Era {
    pub fn of(epoch: u64) -> Era {
        Era(epoch & ERA_MASK)
    }

    /// For replication, a write is identified by its index and by a random id of the Raft leader
    /// that made it. The index alone is not enough, because a cluster that loses writes reuses
    /// their indexes.
    ///
    /// To save space, only the ids of recent leaders are remembered. This returns the single id
    /// that replaces the ids of all older leaders in this era. An era is the time from one restore
    /// or recovery to the next.
    pub(super) fn folded_epoch(self) -> u64 {
        let high_bits_all_ones = !ERA_MASK;
        high_bits_all_ones | self.0
    }

    /// Builds the id by which other datacenters identify the writes of a new Raft leader. The high
    /// 32 bits come from `random`. The low 32 bits are `self`, which stays the same until the
    /// cluster is next restored or recovered.
    ///
    /// The highest bit is always zero, so that the result cannot equal the reserved id from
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
    /// Marks a row that has diverged between datacenters. If two datacenters have made conflicting
    /// edits to a row, the replicating one may keep its own content until an operator decides. It
    /// then stores a random number here, which later versions of the row inherit. The number is
    /// zero if that has never happened.
    ///
    /// The datacenter's version vector still includes the write that it has rejected. Other
    /// datacenters would conclude that the kept row is newer, and would overwrite their rows with
    /// it. A number that differs from the one in their own row tells them that the two rows
    /// conflict.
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
    /// A write is identified by its index and by the random id of the Raft leader that made it. To
    /// save space, the ids of all but the most recent leaders are replaced with one shared id,
    /// `folded_epoch`. If `write` or this vector uses the shared id, the exact leader is unknown,
    /// and only the indexes are compared.
    fn has(&self, write: EpochIndex) -> bool {
        let folded_epoch = write.era().folded_epoch();
        if write.epoch == folded_epoch {
            // To save space, a cluster eventually forgets which of its former Raft leaders made
            // which write. That has happened to `write`, so only its index and its era (the period
            // between two restores or recoveries) are known. Return true if this version vector has
            // reached that index under any leader of the same era.
            //
            // The result can be wrong if servers were restarted from old disk images, and used the
            // index again for another write. That risk is accepted for such old writes (see ADR 34
            // in `docs/adr`).
            return self
                .last_writes()
                .any(|last| last.era() == write.era() && last.index >= write.index);
        }
        // Check whether this version vector has reached the write's index under the id of the Raft
        // leader that made the write. The entry of a different leader would prove nothing, because
        // that leader may have lost the write and reused its index.
        //
        // To save space, the entries of very old leaders are merged under the id `folded_epoch`.
        // The write's leader may be one of them, so check that entry too. A lost write can go
        // unnoticed there, which ADR 34 accepts for such old writes.
        self.reaches(write.epoch, write.index) || self.reaches(folded_epoch, write.index)
    }

    /// True if this version vector has reached at least the log index `index` in the given epoch.
    /// An epoch is a stretch of one cluster's log, normally the entries of one Raft leader.
    fn reaches(&self, epoch: u64, index: Index) -> bool {
        self.0.get(&epoch).is_some_and(|last| *last >= index)
    }

    /// Returns the entries of this version vector. Each is the id of an epoch, together with the
    /// highest log index that the vector includes from that epoch. An epoch is the part of one
    /// cluster's log between two elections, restores or recoveries.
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

    /// Finds the writes that the datacenter described by `self` has seen, and the one described by
    /// `other` has not. Returns the ids of the Raft leaders that made those writes.
    ///
    /// A `Lineage` has a separate version vector for each set of rows, such as the ACL objects or
    /// one key prefix. This function does not keep those sets apart, so a vector for one set could
    /// hide a write that is missing from another. To avoid that, first limit both arguments to the
    /// same set with `within`.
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
        // While token replication is off, this datacenter records its progress only in the version
        // vector for `CopyScope::Policies`. The vector for `CopyScope::Access` advances only when
        // tokens are replicated too. So if the `Policies` vector is ahead, this datacenter may be
        // missing changes to tokens.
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

    /// Records that the writes in the version vector `more` have been seen. `scope` is the set of
    /// rows to which this applies, such as the ACL objects or the keys under one prefix.
    pub(super) fn learn(&mut self, scope: CopyScope, more: &VersionVector) {
        for (epoch, index) in &more.0 {
            let vector = self.0.entry(scope.clone()).or_default();
            let last_index = vector.0.entry(*epoch).or_default();
            *last_index = (*last_index).max(*index);
        }
    }

    /// Shrinks the version vectors, which record the highest log index that was seen from each Raft
    /// leader of each datacenter.
    ///
    /// A datacenter eventually merges the log ranges of its old leaders into one range with a
    /// shared id. Once a vector has an entry for that merged range, the separate entries of the
    /// leaders within the range are redundant. This function removes them.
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
