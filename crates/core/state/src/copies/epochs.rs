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

/// How many of the newest leader epochs are kept before they are folded into one. A datacenter
/// misses a rollback of its source if more elections than this pass before it reconnects.
pub const LEADER_EPOCHS_MAX: usize = 128;

/// Stands for the epoch of a write if nobody can tell which datacenter has made the write.
pub const UNKNOWN_EPOCH: u64 = 0;

/// The epochs in which a datacenter has written, each with its first index, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epochs(pub(super) Vec<EpochIndex>);

impl Epochs {
    pub(super) fn begin(&mut self, epoch: u64, index: Index) {
        self.0.push(EpochIndex { epoch, index });
    }

    /// Returns the epoch and index that identify this datacenter's write at `index`.
    pub(super) fn write_at(&self, index: Index) -> EpochIndex {
        let start = self.0.iter().rfind(|start| start.index <= index);
        EpochIndex {
            epoch: start.map_or(UNKNOWN_EPOCH, |start| start.epoch),
            index,
        }
    }

    /// Returns the epoch that contains `index` and all later epochs, newest first.
    pub(super) fn since(&self, index: Index) -> impl Iterator<Item = u64> {
        let first = self
            .0
            .iter()
            .rposition(|start| start.index <= index)
            .unwrap_or_default();
        self.0.iter().skip(first).rev().map(|start| start.epoch)
    }

    /// The first index of the present epoch.
    pub(super) fn present_start(&self) -> Index {
        self.0.last().map_or(Index(0), |start| start.index)
    }

    /// True if the present state follows from the state at this position, with no write lost.
    pub(super) fn continues_from(&self, position: EpochIndex) -> bool {
        let present_era = self.0.last().map(|start| Era::of(start.epoch));
        present_era == Some(position.era()) && self.write_at(position.index) == position
    }

    /// The first epoch of each era.
    pub(super) fn first_of_each_era(&self) -> Vec<u64> {
        let mut epochs: Vec<u64> = self.0.iter().map(|start| start.epoch).collect();
        epochs.dedup_by_key(|epoch| Era::of(*epoch));
        epochs
    }

    pub(super) fn has_era(&self, era: Era) -> bool {
        self.0.iter().any(|start| start.era() == era)
    }

    /// Returns the datacenter's own writes up to the index `last`. Elections after that index are
    /// left out, so that two copies that have seen the same writes have equal knowledge.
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

    /// Begins a new leader's epoch in the present era, and folds the oldest one if there are now
    /// too many.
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

    /// The epochs that leaders have begun and that are not folded yet, oldest first.
    fn leader_epochs(&self) -> Vec<EpochIndex> {
        let mut found = Vec::new();
        for (previous, start) in self.0.iter().zip(self.0.iter().skip(1)) {
            if previous.era() == start.era() && start.epoch != start.era().folded_epoch() {
                found.push(*start);
            }
        }
        found
    }

    /// Merges the epoch that starts at `oldest` into the folded epoch of its era.
    fn fold(&mut self, oldest: EpochIndex) {
        if let Some(start) = self.0.iter_mut().find(|start| **start == oldest) {
            start.epoch = oldest.era().folded_epoch();
        }
        self.0.dedup_by_key(|start| start.epoch);
    }
}
