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

/// Each Raft leader tags its writes with a 64-bit id, called an epoch id. This mask selects the low
/// 32 bits of that id, called the era. They stay the same from leader to leader, and change only
/// when the cluster is restored or recovered.
///
/// The high 32 bits are random for each leader. Once a leader is old enough, its high bits are set
/// to all ones. All old leaders of an era then have the same id, and need only one record.
const ERA_MASK: u64 = 0xffff_ffff;

/// A period in a cluster's history. It begins when the cluster is created, restored from a backup
/// or recovered, and ends at the next restore or recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Era(u64);

impl Era {
    pub fn of(epoch: u64) -> Era {
        Era(epoch & ERA_MASK)
    }

    /// Returns the id that the writes of all old Raft leaders in this era share. An era is the time
    /// from one restore or recovery of the cluster to the next.
    ///
    /// Each leader tags its writes with a random id of its own. To save space, only the ids of
    /// recent leaders are remembered, and those of older leaders are replaced with the shared id.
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
    /// The rejecting datacenter still lists the write in its version vector, as if it had applied
    /// it. Another datacenter could conclude that the kept row is newer than that write and builds
    /// on it. This number prevents that: `is_other_branch` in the crate `federation` sees that the
    /// two datacenters' versions of the row have different numbers.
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
    /// save space, only recent leaders keep their own id, and earlier leaders share the id
    /// `folded_epoch`. So `write` and this vector may name the same leader by different ids, which
    /// this function allows for.
    fn has(&self, write: EpochIndex) -> bool {
        let folded_epoch = write.era().folded_epoch();
        if write.epoch == folded_epoch {
            // `write` is so old that it does not name the Raft leader that made it, but only its
            // era (the period between two restores or recoveries). So treat `write` as seen if this
            // version vector has reached its index under any leader of that era. This can wrongly
            // return true if the write was lost and its index was reused. ADR 34 accepts that risk
            // for such old writes.
            return self
                .last_writes()
                .any(|last| last.era() == write.era() && last.index >= write.index);
        }
        // Check whether this version vector has reached the write's index under the id of the Raft
        // leader that made the write. After enough further elections, a leader's id is replaced
        // with the shared id `folded_epoch` to save space, so check that id too. Do not check the
        // ids of other leaders, because those leaders may have lost the write and reused its index.
        self.reaches(write.epoch, write.index) || self.reaches(folded_epoch, write.index)
    }

    /// True if this version vector has reached at least the log index `index` in the given epoch.
    /// An epoch is a stretch of one cluster's log, normally the entries of one Raft leader.
    fn reaches(&self, epoch: u64, index: Index) -> bool {
        self.0.get(&epoch).is_some_and(|last| *last >= index)
    }

    /// Returns the last write that was seen in each epoch, as the epoch's id and a log index. An
    /// epoch is a stretch of one cluster's log, normally the entries of one Raft leader.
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

    /// Finds the writes that the version vectors in `self` include and those in `other` do not.
    /// Returns their epoch ids, which identify the Raft leaders that made them.
    ///
    /// A write counts as included in `other` if any of its vectors has it, whichever set of rows
    /// that vector is for. So first limit `self` and `other` to the same rows, for example with
    /// `within`.
    pub fn epochs_beyond<'a>(&'a self, other: &'a Lineage) -> impl Iterator<Item = u64> {
        let last_writes = self.0.values().flat_map(VersionVector::last_writes);
        last_writes
            .filter(|write| !other.0.values().any(|vector| vector.has(*write)))
            .map(|write| write.epoch)
    }

    /// True if the two datacenters that `self` and `other` describe belong to one federation. That
    /// is the case if there is a cluster from which both have seen writes.
    ///
    /// Those writes must come from the same period of that cluster's history. Writes from before
    /// and after a restore or recovery are treated as if they came from two different clusters.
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
        // There are two version vectors for ACL data. The one for `CopyScope::Policies` records the
        // replication of policies and roles alone. The one for `CopyScope::Access` records
        // replication that included tokens too. If the first has a write that the second lacks,
        // tokens were skipped.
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

    /// Removes redundant entries from the version vectors.
    ///
    /// A vector has an entry for each recent Raft leader, with the highest log index seen from that
    /// leader. It has one more entry that stands for all older leaders together. Once that combined
    /// entry has reached the index in a leader's own entry, the leader's entry is removed.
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
