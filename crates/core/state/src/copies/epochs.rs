//! Divides one datacenter's Raft log into *epochs*, so that other datacenters can identify its
//! writes by epoch and index.
//!
//! An index alone is not enough: servers that start from older images of their disks reuse indexes
//! without knowing it. However, they elect a leader first. So every leader begins an epoch with a
//! random id, and a lost write never has the same epoch and index as a later one.
//!
//! The epochs between two restores or recoveries form an *era*, which is part of each epoch's id.
//! The oldest epochs of an era are merged ("folded") into one, so that the list of epochs does not
//! grow with every election.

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
        // Each epoch ends just before the next one starts, and the newest ends at `last`.
        let end_indexes = self
            .0
            .iter()
            .skip(1)
            .map(|next| Index(next.index.0.saturating_sub(1)))
            .chain([last]);
        let mut vector = VersionVector::default();
        let mut previous_era = None;
        for (start, end) in self.0.iter().zip(end_indexes) {
            let begins_era = previous_era != Some(start.era());
            if begins_era || start.index <= last {
                vector.0.insert(start.epoch, end.min(last));
            }
            previous_era = Some(start.era());
        }
        vector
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
            self.merge_with_older(*oldest);
        }
    }

    /// Returns the stretches of the log (epochs) that began with an election, oldest first. Old
    /// ones that are already merged are left out.
    fn leader_epochs(&self) -> Vec<EpochIndex> {
        let mut leader_epochs = Vec::new();
        for (previous, start) in self.0.iter().zip(self.0.iter().skip(1)) {
            let begins_era = previous.era() != start.era();
            let is_merged = start.epoch == start.era().folded_epoch();
            if !begins_era && !is_merged {
                leader_epochs.push(*start);
            }
        }
        leader_epochs
    }

    /// Merges an old leader's stretch of the log, which starts at `oldest`, with the stretches that
    /// were merged before it. All merged stretches between two restores or recoveries share one id,
    /// which keeps the list short.
    fn merge_with_older(&mut self, oldest: EpochIndex) {
        if let Some(start) = self.0.iter_mut().find(|start| **start == oldest) {
            start.epoch = oldest.era().folded_epoch();
        }
        // Of two neighbours with the same id, only the earlier start remains.
        self.0.dedup_by_key(|start| start.epoch);
    }
}
