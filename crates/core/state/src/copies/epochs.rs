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

/// Each Raft leader tags its writes with a random id, so that other datacenters can tell them from
/// lost writes with the same indexes. This is how many of these ids are kept. The writes of older
/// leaders share one id.
///
/// If a datacenter stays disconnected for more elections than this, it does not notice that writes
/// were lost here.
pub const LEADER_EPOCHS_MAX: usize = 128;

/// The value of `EpochIndex::epoch` for a write whose datacenter of origin is unknown.
pub const UNKNOWN_EPOCH: u64 = 0;

/// The epochs of a datacenter's log, oldest first. Each element identifies the first log entry of
/// its epoch, so it holds the epoch's id and first index.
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

    /// Returns the ids of the epoch that contains `index` and of all later ones, newest first.
    pub(super) fn since(&self, index: Index) -> impl Iterator<Item = u64> {
        let first = self
            .0
            .iter()
            .rposition(|start| start.index <= index)
            .unwrap_or_default();
        self.0.iter().skip(first).rev().map(|start| start.epoch)
    }

    /// The first index of the newest epoch.
    pub(super) fn present_start(&self) -> Index {
        self.0.last().map_or(Index(0), |start| start.index)
    }

    /// True if this datacenter's log still includes the write that `position` identifies, and no
    /// restore or recovery has happened since that write.
    pub(super) fn continues_from(&self, position: EpochIndex) -> bool {
        let present_era = self.0.last().map(|start| Era::of(start.epoch));
        present_era == Some(position.era()) && self.write_at(position.index) == position
    }

    /// Returns the ids of the epochs that began with the cluster's creation, a restore or a
    /// recovery.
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
    /// The vector has one entry for each Raft leader, but leaders that were elected after `last`
    /// are left out. Otherwise, two datacenters that have replicated the same writes could receive
    /// different vectors.
    pub(super) fn knowledge(&self, last: Index) -> VersionVector {
        // An epoch ends just before the next one starts, and the newest ends at `last`.
        let end_indexes = self
            .0
            .iter()
            .skip(1)
            .map(|next| Index(next.index.0.saturating_sub(1)))
            .chain([last]);
        let mut vector = VersionVector::default();
        let mut previous_era = None;
        for (start, end) in self.0.iter().zip(end_indexes) {
            // The vector names every era, because a common era shows that two datacenters are
            // related. If the era starts after `last`, its entry covers none of its writes.
            let begins_era = previous_era != Some(start.era());
            if begins_era || start.index <= last {
                vector.0.insert(start.epoch, end.min(last));
            }
            previous_era = Some(start.era());
        }
        vector
    }

    /// Records that a new leader's log entries begin at `first_index`, and gives them a random id.
    ///
    /// Only the last `LEADER_EPOCHS_MAX` leaders keep their own id. The entries of older leaders
    /// get a shared id, to save space.
    pub(super) fn begin_for_leader(&mut self, random: u64, first_index: Index) {
        let Some(present) = self.0.last().copied() else {
            // The cluster does not track its writes yet, so there is no era to continue.
            return;
        };
        // `first_index` was read before the command entered the log, and another epoch may have
        // begun since. Taking the higher index keeps the list sorted.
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

    /// Returns the id and the first log index of each recent Raft leader, oldest first. To save
    /// space, older leaders share one id, and are not returned.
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

    /// Replaces the id of the epoch `oldest` with the one that all old leaders of its era share.
    fn fold(&mut self, oldest: EpochIndex) {
        if let Some(start) = self.0.iter_mut().find(|start| **start == oldest) {
            start.epoch = oldest.era().folded_epoch();
        }
        // Join adjacent epochs that now have the same id.
        self.0.dedup_by_key(|start| start.epoch);
    }
}
