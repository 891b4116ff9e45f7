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

/// How many recent Raft leaders keep an id of their own. To save space, all older leaders share one
/// id.
///
/// Each leader tags its writes with a random id. If the cluster loses writes and reuses their log
/// indexes, a datacenter that replicates from it notices that by the different id. A datacenter
/// that was disconnected for more elections than this limit cannot notice such a loss.
pub const LEADER_EPOCHS_MAX: usize = 128;

/// The value of `EpochIndex::epoch` for a write whose datacenter of origin is unknown.
pub const UNKNOWN_EPOCH: u64 = 0;

/// Divides a datacenter's Raft log into consecutive ranges, called epochs. Each election, restore
/// or recovery begins a new epoch with a random id. The list holds the id and the first log index
/// of each epoch, oldest first.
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

    /// Returns the ids of the epochs from the log index `index` on, newest first. An epoch is the
    /// range of the log from one election, restore or recovery to the next. The epoch that contains
    /// `index` is included.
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
    pub(super) fn continues_from(&self, position: EpochIndex) -> bool {
        let present_era = self.0.last().map(|start| Era::of(start.epoch));
        present_era == Some(position.era()) && self.write_at(position.index) == position
    }

    /// Returns one id for each era of this cluster's log, oldest first. An era begins when the
    /// cluster is created, restored from a backup or recovered. Other datacenters use these ids to
    /// recognize this cluster's own writes, and to notice that it has been restored.
    pub(super) fn first_of_each_era(&self) -> Vec<u64> {
        let mut epochs: Vec<u64> = self.0.iter().map(|start| start.epoch).collect();
        epochs.dedup_by_key(|epoch| Era::of(*epoch));
        epochs
    }

    pub(super) fn has_era(&self, era: Era) -> bool {
        self.0.iter().any(|start| start.era() == era)
    }

    /// Returns a version vector of this datacenter's own writes up to the index `last`. The vector
    /// has one entry for each recent Raft leader, with the highest index that the leader wrote.
    /// Older leaders share entries.
    ///
    /// Leaders that were elected after `last` are left out, because they made none of those writes.
    /// If they were included, a datacenter that fetched the vector before an election would seem to
    /// be missing writes, compared with one that fetched it afterwards.
    pub(super) fn knowledge(&self, last: Index) -> VersionVector {
        // The log is divided into epochs, each of which begins with an election, a restore or a
        // recovery. `self.0` holds only the first index of each epoch, so compute the last one too.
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
            // The log is divided into epochs, each of which begins with an election, a restore or a
            // recovery. `vector` describes our writes up to the index `last`, by mapping each
            // epoch's id to its last index.
            //
            // An epoch that begins after `last` contains none of those writes, so it is normally
            // left out. But include it if a restore or recovery began it (`begins_era`). Two
            // datacenters look for such an id in both of their vectors, to check that one has
            // replicated from the other before.
            let begins_era = previous_era != Some(start.era());
            if begins_era || start.index <= last {
                vector.0.insert(start.epoch, end.min(last));
            }
            previous_era = Some(start.era());
        }
        vector
    }

    /// Records that a new leader's log entries begin at `first_index`, and gives that range of the
    /// log a random id. If the cluster later loses writes and reuses their indexes, other
    /// datacenters can tell the new writes from the lost ones by this id.
    ///
    /// To save space, only the last `LEADER_EPOCHS_MAX` leaders keep separate ids. The ranges of
    /// all earlier leaders are merged.
    pub(super) fn begin_for_leader(&mut self, random: u64, first_index: Index) {
        let Some(present) = self.0.last().copied() else {
            // `self.0` records the index at which each Raft leader took over, so that other
            // datacenters can detect writes that were lost at a change of leader. It stays empty
            // until all servers support this, when `begin_tracking` adds the first element. Until
            // then, there is nothing to record.
            return;
        };
        // Each election or restore starts a new section of the log with its own id, so that other
        // datacenters can tell new writes from lost ones. `self.0` holds the first index of each
        // section, and must stay sorted. A restore may have been applied since the new leader chose
        // `first_index`. So do not let the leader's section begin before the newest existing one,
        // `present`.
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

    /// Returns the id and the first log index of each range of the log that a single Raft leader
    /// wrote after an election, oldest first.
    ///
    /// Only the most recent leaders have a range of their own, because the ranges of earlier
    /// leaders are merged to save space. Merged ranges are not returned.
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

    /// Shortens this list, which has one element for each Raft leader's section of the log, with an
    /// id that identifies the leader's writes to other datacenters.
    ///
    /// `oldest` is the oldest leader that still has an id of its own. Its section gets the id that
    /// all older leaders since the last restore or recovery share. Their adjacent sections then
    /// need only one element.
    fn fold(&mut self, oldest: EpochIndex) {
        if let Some(start) = self.0.iter_mut().find(|start| **start == oldest) {
            start.epoch = oldest.era().folded_epoch();
        }
        // `self.0` holds an id and a first index for each Raft leader's section of the log. To keep
        // the list short, old leaders all get the same id, as `oldest` just has. If the section
        // before it has that id too, join the two by keeping only the earlier element.
        self.0.dedup_by_key(|start| start.epoch);
    }
}
