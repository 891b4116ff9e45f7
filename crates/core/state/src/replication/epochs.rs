//! Divides one datacenter's Raft log into *epochs*, so that other datacenters can identify its
//! writes by epoch and index. Each election, restore or recovery begins a new epoch.
//!
//! An index alone is not enough: servers that start from older images of their disks reuse indexes
//! without knowing it. However, they elect a leader first. So every leader begins an epoch with a
//! random id, and a lost write never has the same epoch and index as a later one.
//!
//! The epochs between two restores or recoveries form an *era*. An epoch's id has the era in its
//! low 32 bits. Ids name no datacenter: they differ between datacenters because they are random.
//! The oldest epochs of an era are *folded* into one, so that the list of epochs stays short.

use serde::{Deserialize, Serialize};

use super::{EpochIndex, Era, VersionVector};
use crate::Index;

/// How many recent leaders' epochs keep an id of their own. Older epochs are folded into one.
///
/// A datacenter that replicates from this one notices lost writes by a differing epoch id. If it
/// was disconnected for more elections than this limit, it cannot notice such a loss.
pub const LEADER_EPOCHS_MAX: usize = 128;

/// The value of `EpochIndex::epoch` for a write whose datacenter of origin is unknown.
pub const UNKNOWN_EPOCH: u64 = 0;

/// The epochs of one datacenter's Raft log, oldest first. An epoch is a stretch of the log, and
/// each election, restore or recovery begins a new one. Each element holds an epoch's id and its
/// first log index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epochs(pub(super) Vec<EpochIndex>);

impl Epochs {
    pub(super) fn begin(&mut self, epoch: u64, index: Index) {
        self.0.push(EpochIndex { epoch, index });
    }

    /// Returns the globally unique id of this datacenter's write at `index`.
    pub(super) fn write_at(&self, index: Index) -> EpochIndex {
        let start = self.0.iter().rfind(|start| start.index <= index);
        EpochIndex {
            epoch: start.map_or(UNKNOWN_EPOCH, |start| start.epoch),
            index,
        }
    }

    /// Returns the ids of the epoch that contains the log index `index` and of all later epochs,
    /// newest first. An epoch is a stretch of the log between elections, restores or recoveries.
    pub(super) fn since(&self, index: Index) -> impl Iterator<Item = u64> {
        let first = self
            .0
            .iter()
            .rposition(|start| start.index <= index)
            .unwrap_or_default();
        self.0.iter().skip(first).rev().map(|start| start.epoch)
    }

    /// Returns the log index at which the current epoch began, that is, the index of the latest
    /// election, restore or recovery.
    pub(super) fn present_start(&self) -> Index {
        self.0.last().map_or(Index(0), |start| start.index)
    }

    /// True if this datacenter's log still includes the write that `position` identifies, and no
    /// restore or recovery has happened since that write.
    ///
    /// `position` names the stretch of the log (the epoch) that contains the write. Very old epochs
    /// are merged under a new id to save space, and the result is false for a position that still
    /// has the old id.
    pub(super) fn continues_from(&self, position: EpochIndex) -> bool {
        let present_era = self.0.last().map(|start| Era::of(start.epoch));
        present_era == Some(position.era()) && self.write_at(position.index) == position
    }

    /// Returns the ids of the epochs (stretches of the log) that began with the cluster's creation,
    /// a restore or a recovery, oldest first. Other datacenters use these ids to recognize this
    /// cluster's own writes, and to notice that it has been restored.
    pub(super) fn first_of_each_era(&self) -> Vec<u64> {
        let mut epochs: Vec<u64> = self.0.iter().map(|start| start.epoch).collect();
        epochs.dedup_by_key(|epoch| Era::of(*epoch));
        epochs
    }

    pub(super) fn has_era(&self, era: Era) -> bool {
        self.0.iter().any(|start| start.era() == era)
    }

    /// Returns a version vector of this datacenter's own writes up to the index `last`. The vector
    /// maps the id of each epoch to the epoch's last index, capped at `last`.
    ///
    /// Epochs that began with an election after `last` are left out, because they have none of
    /// those writes. If they were included, a datacenter that fetched the vector before an election
    /// would seem to be missing writes, compared with one that fetched it afterwards.
    pub(super) fn knowledge(&self, last: Index) -> VersionVector {
        // An epoch ends just before the next one starts, and the newest epoch ends at `last`.
        let end_indexes = self
            .0
            .iter()
            .skip(1)
            .map(|next| Index(next.index.0.saturating_sub(1)))
            .chain([last]);
        let mut vector = VersionVector::default();
        let mut previous_era = None;
        for (start, end) in self.0.iter().zip(end_indexes) {
            // To check that one datacenter has replicated from another before, the two look for a
            // common era (the log between two restores or recoveries) in their version vectors. So
            // the first epoch of each era is always included. Any other epoch is included only if
            // it has begun by `last`, the highest index that `vector` covers.
            let begins_era = previous_era != Some(start.era());
            if begins_era || start.index <= last {
                vector.0.insert(start.epoch, end.min(last));
            }
            previous_era = Some(start.era());
        }
        vector
    }

    /// Begins an epoch (a stretch of the log with a random id) for a new leader, whose log entries
    /// start at `first_index`. If more than `LEADER_EPOCHS_MAX` leaders then have an epoch of their
    /// own, the oldest of these epochs gives up its id and is merged with the ones before it.
    pub(super) fn begin_for_leader(&mut self, random: u64, first_index: Index) {
        let Some(present) = self.0.last().copied() else {
            // The list of epochs stays empty until all servers support tracking writes for
            // replication. Until `begin_tracking` has added the first epoch, there is nothing to
            // do.
            return;
        };
        // The list must stay sorted by index. `first_index` is where the new leader's log entries
        // start, but a restore may have added an element with a higher index since the leader chose
        // it. So start no earlier than `present`, the last element.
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

    /// Returns the start of each epoch (stretch of the log) that began with an election, oldest
    /// first. Leaves out the old epochs that have been merged under a shared id to save space.
    fn leader_epochs(&self) -> Vec<EpochIndex> {
        let mut leader_epochs = Vec::new();
        for (previous, start) in self.0.iter().zip(self.0.iter().skip(1)) {
            let begins_era = previous.era() != start.era();
            let is_folded = start.epoch == start.era().folded_epoch();
            if !begins_era && !is_folded {
                leader_epochs.push(*start);
            }
        }
        leader_epochs
    }

    /// Merges the epoch (stretch of the log) that starts at `oldest` with the old epochs before it,
    /// so that the list does not grow with every election.
    ///
    /// All merged epochs between two restores or recoveries share one reserved id. This gives the
    /// epoch that id, and joins it to the preceding epoch if that has the same id.
    fn fold(&mut self, oldest: EpochIndex) {
        if let Some(start) = self.0.iter_mut().find(|start| **start == oldest) {
            start.epoch = oldest.era().folded_epoch();
        }
        self.0.dedup_by_key(|start| start.epoch);
    }
}
