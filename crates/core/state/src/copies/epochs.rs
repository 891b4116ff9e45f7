//! The epochs in which one datacenter has written.
//!
//! Servers that start from older images of their disks reuse indexes without knowing it. However,
//! they elect a leader first. So every leader begins an epoch with a random id, and a lost write
//! never has the same epoch and index as a later one.
//!
//! The epochs between two restores or recoveries form an era. The oldest epochs of an era are
//! folded into one, so that the lineage does not grow with every election.

use serde::{Deserialize, Serialize};

use super::{EpochIndex, Era, VersionVector};
use crate::Index;

/// How many of the most recent Raft leaderships keep an id of their own (an epoch) for their
/// writes. Older ones are merged under one id.
///
/// Other datacenters use these ids to notice that this datacenter has lost writes. They miss the
/// loss if more elections than this pass before they reconnect.
pub const LEADER_EPOCHS_MAX: usize = 128;

/// The placeholder for `EpochIndex::epoch` when it is unknown which datacenter has made a write.
/// That field normally identifies the datacenter, and the stretch of its log that has the write.
pub const UNKNOWN_EPOCH: u64 = 0;

/// Divides a datacenter's Raft log into stretches, called epochs. Each election, restore or
/// recovery begins a new one. The list has the id and first index of each, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epochs(pub(super) Vec<EpochIndex>);

impl Epochs {
    pub(super) fn begin(&mut self, epoch: u64, index: Index) {
        self.0.push(EpochIndex { epoch, index });
    }

    /// Returns an id for this datacenter's write at `index` that is unique across datacenters. It
    /// pairs the index with the id of the stretch of the log (the epoch) that contains it.
    pub(super) fn write_at(&self, index: Index) -> EpochIndex {
        let start = self.0.iter().rfind(|start| start.index <= index);
        EpochIndex {
            epoch: start.map_or(UNKNOWN_EPOCH, |start| start.epoch),
            index,
        }
    }

    /// Returns the ids of all epochs (stretches of the log between elections, restores or
    /// recoveries) from `index` on, newest first. This includes the epoch that contains `index`.
    pub(super) fn since(&self, index: Index) -> impl Iterator<Item = u64> {
        let first = self
            .0
            .iter()
            .rposition(|start| start.index <= index)
            .unwrap_or_default();
        self.0.iter().skip(first).rev().map(|start| start.epoch)
    }

    /// The index at which the last election, restore or recovery began a new stretch of the log.
    pub(super) fn present_start(&self) -> Index {
        self.0.last().map_or(Index(0), |start| start.index)
    }

    /// True if this datacenter's log still includes the write that `position` identifies, and no
    /// restore or recovery has happened since that write.
    pub(super) fn continues_from(&self, position: EpochIndex) -> bool {
        let present_era = self.0.last().map(|start| Era::of(start.epoch));
        present_era == Some(position.era()) && self.write_at(position.index) == position
    }

    /// Returns one id for the creation of the cluster, and one for each later restore or recovery.
    /// Each is the id of the stretch of the log (the epoch) that began with that event.
    pub(super) fn first_of_each_era(&self) -> Vec<u64> {
        let mut epochs: Vec<u64> = self.0.iter().map(|start| start.epoch).collect();
        epochs.dedup_by_key(|epoch| Era::of(*epoch));
        epochs
    }

    pub(super) fn has_era(&self, era: Era) -> bool {
        self.0.iter().any(|start| start.era() == era)
    }

    /// Returns a version vector of this datacenter's own writes up to the index `last`.
    ///
    /// Elections after `last` add no entries to the vector. Otherwise, two datacenters that have
    /// replicated the same writes from this one could end up with different vectors.
    pub(super) fn knowledge(&self, last: Index) -> VersionVector {
        let ends = self
            .0
            .iter()
            .skip(1)
            .map(|next| Index(next.index.0.saturating_sub(1)));
        let mut knowledge = VersionVector::default();
        let mut previous_era = None;
        for (start, end) in self.0.iter().zip(ends.chain([last])) {
            let begins_era = previous_era != Some(start.era());
            if begins_era || start.index <= last {
                knowledge.0.insert(start.epoch, end.min(last));
            }
            previous_era = Some(start.era());
        }
        knowledge
    }

    /// Records that a new leader's stretch of the log (its epoch) begins at `first_index`. If more
    /// than `LEADER_EPOCHS_MAX` leaders then have an epoch of their own, the oldest of those epochs
    /// is merged with the ones before it.
    pub(super) fn begin_for_leader(&mut self, random: u64, first_index: Index) {
        let Some(present) = self.0.last().copied() else {
            return;
        };
        self.begin(
            present.era().leader_epoch(random),
            first_index.max(present.index),
        );
        let leader_epochs = self.leader_epochs();
        if leader_epochs.len() > LEADER_EPOCHS_MAX
            && let Some(oldest) = leader_epochs.first()
        {
            self.fold(*oldest);
        }
    }

    /// Returns the stretches of the log (epochs) that began with an election, oldest first. Old
    /// ones that `fold` has already merged are left out.
    fn leader_epochs(&self) -> Vec<EpochIndex> {
        let mut found = Vec::new();
        for (previous, start) in self.0.iter().zip(self.0.iter().skip(1)) {
            if previous.era() == start.era() && start.epoch != start.era().folded_epoch() {
                found.push(*start);
            }
        }
        found
    }

    /// Merges an old leader's stretch of the log, which starts at `oldest`, with the stretches that
    /// were merged before it. All merged stretches between two restores or recoveries share one id,
    /// which keeps the list short.
    fn fold(&mut self, oldest: EpochIndex) {
        if let Some(start) = self.0.iter_mut().find(|start| **start == oldest) {
            start.epoch = oldest.era().folded_epoch();
        }
        self.0.dedup_by_key(|start| start.epoch);
    }
}
