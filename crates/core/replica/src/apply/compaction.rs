//! Decides when to write a snapshot, and how much of the log to drop after it.
//!
//! Writing a snapshot costs as much as the whole state, and spares the next start from replaying
//! the log before it. So a snapshot is due when the log has grown by half the size of the last
//! snapshot, within limits. A start replays the write of a key about as fast as it loads a key, but
//! other changes, called slow changes here, take much longer. After the configured number of slow
//! changes, or more if the state is large, a snapshot is due however short the log is. On a full
//! disk a snapshot is due at once, because the log before it can then be dropped.

use std::time::Duration;

use tribune_state::Event;

use super::EVENTS_MAX;
use crate::config::ReplicaConfig;
use crate::leader::disk_space::DiskSpace;

/// The lowest size at which the log's size alone makes a snapshot due, unless
/// `ReplicaConfig::snapshot_bytes` is lower. Writing snapshots more often would cost more than
/// reading this much log at the next start. A log with many entries can get a snapshot earlier.
pub const LOG_BYTES_MIN: u64 = 16 << 20;

/// A large snapshot is expensive to write. So changes outside the KV store make a snapshot due only
/// once there has been one of them for every this many bytes of the last snapshot.
const SLOW_CHANGE_BYTES: u64 = 2 << 10;

/// During a restore, the log may grow to this multiple of its usual limit before a snapshot is due.
/// If the last snapshot is larger than that, the log may grow to the snapshot's size.
///
/// Each snapshot rewrites everything restored so far, so taking them at a fixed interval would make
/// a restore take quadratic time.
const RESTORE_FACTOR: u64 = 4;

/// The minimum time between two snapshots after a failure or on a full disk. Without it, the disk
/// would constantly write the whole state.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The growth of the log since the last snapshot.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    /// The index of the last log entry that the last snapshot includes.
    snapshot_index: u64,
    /// The length of the last snapshot, which is about the size of the state.
    last_snapshot_bytes: u64,
    /// The highest index up to which this server has asked its storage to delete old log entries.
    /// It is kept so that the same deletion is not requested twice.
    compacted_index: u64,
    /// The total size of the log entries that were applied since this server last started writing a
    /// snapshot. It determines when the next snapshot is due.
    log_bytes: u64,
    /// The size of the log entries between the previous snapshot and the one that is being written.
    /// If the write fails, this is added back to `log_bytes`, so that those entries count towards
    /// the next snapshot.
    covered_bytes: u64,
    /// The number of changes since the last snapshot was started, not counting changes to the KV
    /// store. They are tracked because they take much longer to replay than KV writes.
    slow_changes: u64,
    /// The number of changes outside the KV store that were counted in `slow_changes` when the
    /// current snapshot write started. If the write fails, this is added back to `slow_changes`, so
    /// that those changes count towards the next snapshot.
    covered_slow_changes: u64,
    /// True while a snapshot is being written.
    is_writing: bool,
    /// True while a backup is being restored. The log may then grow larger before a snapshot is
    /// due. A snapshot would not speed up the next start, because replaying the restored rows from
    /// the log is as fast as loading them from a snapshot.
    pub is_restoring: bool,
    /// After a failure, no snapshot is due before this time.
    not_before: Duration,
}

impl Compaction {
    /// Starts with the index and length of the recovered snapshot; both are 0 if there is none.
    pub fn new(snapshot_index: u64, snapshot_bytes: u64) -> Compaction {
        Compaction {
            snapshot_index,
            last_snapshot_bytes: snapshot_bytes,
            ..Compaction::default()
        }
    }

    /// Counts an applied entry of this length.
    pub fn applied(&mut self, bytes: usize) {
        self.log_bytes += bytes as u64;
    }

    /// Counts the changes outside the KV store. They are slow to replay at a restart, so a snapshot
    /// is due once there are many of them.
    ///
    /// `entries` is the number of log entries just applied, and `events` lists the changes that
    /// they made.
    pub fn changed(&mut self, entries: usize, events: &[Event]) {
        // A log entry that changes nothing produces no `Event`, but can take just as long to replay
        // as one that does. So if there are more entries than events, count the difference towards
        // the next snapshot too.
        self.slow_changes += entries.saturating_sub(events.len()) as u64;
        for event in events {
            self.slow_changes += match event {
                // KV writes replay quickly, and lead to a snapshot through the size of the log
                // instead. `JournalTurned` changes no data.
                Event::Kv { .. } | Event::JournalTurned => 0,
                // `Reset` is emitted in place of the individual events if there are more than
                // `EVENTS_MAX`, or if the whole state was replaced.
                Event::Reset => EVENTS_MAX as u64,
                _ => 1,
            };
        }
    }

    /// Returns true if the caller must write a snapshot now, and in that case records that the
    /// write has started. `is_wanted` is true if a follower needs a snapshot.
    pub fn due(
        &mut self,
        now: Duration,
        applied: u64,
        config: &ReplicaConfig,
        disk: DiskSpace,
        is_wanted: bool,
    ) -> bool {
        let new_entries = applied.saturating_sub(self.snapshot_index);
        let cannot_write = self.is_writing || disk == DiskSpace::Unwritable;
        if cannot_write || now < self.not_before || new_entries == 0 {
            return false;
        }

        let is_log_too_large = self.log_bytes >= self.log_bytes_max(config);
        let has_many_entries = new_entries >= config.snapshot_entries;
        let is_worthwhile = has_many_entries && self.speeds_up_start(config);
        let is_due = is_wanted || disk.is_short() || is_worthwhile || is_log_too_large;

        if is_due {
            self.is_writing = true;
            self.covered_slow_changes = std::mem::take(&mut self.slow_changes);
            self.covered_bytes = std::mem::take(&mut self.log_bytes);
        }
        is_due
    }

    /// True if a snapshot would make the next start noticeably faster, because the log is large
    /// compared with the state, or holds many changes that are slow to replay.
    fn speeds_up_start(&self, config: &ReplicaConfig) -> bool {
        // Changes outside the KV store are slow to replay at a start, so a snapshot is worthwhile
        // after `slow_changes_max` of them. A large snapshot is expensive to write, so that limit
        // grows with the size of the last snapshot.
        let slow_changes_max = config
            .snapshot_entries
            .max(self.last_snapshot_bytes / SLOW_CHANGE_BYTES);
        let is_log_large_for_state = self.log_bytes >= self.last_snapshot_bytes / 2;
        is_log_large_for_state || self.slow_changes >= slow_changes_max
    }

    /// Returns how much the log may grow before a snapshot is due, however few entries it has.
    fn log_bytes_max(&self, config: &ReplicaConfig) -> u64 {
        let configured_log_bytes = config.snapshot_bytes;
        if self.is_restoring {
            configured_log_bytes
                .saturating_mul(RESTORE_FACTOR)
                .max(self.last_snapshot_bytes)
        } else {
            (self.last_snapshot_bytes / 2)
                .max(LOG_BYTES_MIN)
                .min(configured_log_bytes)
        }
    }

    /// Records that a snapshot up to `index` is durable, and returns the index up to which the log
    /// may be dropped. That is normally the end of the previous snapshot, which must remain usable
    /// in case the new one turns out to be damaged. On a full disk it is the end of the new one.
    pub fn saved(&mut self, now: Duration, index: u64, bytes: u64, disk: DiskSpace) -> Option<u64> {
        self.is_writing = false;
        self.last_snapshot_bytes = bytes;
        let previous_index = std::mem::replace(&mut self.snapshot_index, index);
        if disk == DiskSpace::Ample {
            return self.allow_drop_through(previous_index);
        }
        self.not_before = now + RETRY_AFTER;
        self.allow_drop_through(index)
    }

    /// Records that writing a snapshot failed. If the disk was full, returns the index of the last
    /// successful snapshot, so that the log up to that index can be dropped to free space. Returns
    /// `None` if that part of the log was already released.
    pub fn failed(&mut self, now: Duration, is_disk_full: bool) -> Option<u64> {
        self.is_writing = false;
        self.log_bytes += self.covered_bytes;
        self.slow_changes += self.covered_slow_changes;
        let through = if is_disk_full { self.make_room() } else { None };
        // Retry without a delay if old log entries are about to be dropped, because that may free
        // enough disk space for the snapshot.
        if through.is_none() {
            self.not_before = now + RETRY_AFTER;
        }
        through
    }

    /// On a full disk, returns the index up to which the log may be dropped at once, if any.
    pub fn make_room(&mut self) -> Option<u64> {
        self.allow_drop_through(self.snapshot_index)
    }

    /// Records that the log may drop its entries up to `through`, and returns that index. Returns
    /// `None` if that was already allowed.
    fn allow_drop_through(&mut self, through: u64) -> Option<u64> {
        if through <= self.compacted_index {
            return None;
        }
        self.compacted_index = through;
        Some(through)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn is_due(compaction: &mut Compaction, now: Duration, applied: u64, disk: DiskSpace) -> bool {
        let snapshot_entries = 1_000_000;
        let snapshot_bytes = 256 << 20;
        let config = ReplicaConfig {
            snapshot_entries,
            snapshot_bytes,
            ..ReplicaConfig::default()
        };
        compaction.due(now, applied, &config, disk, false)
    }

    fn grown(compaction: &mut Compaction, mib: usize) -> bool {
        compaction.applied(mib << 20);
        is_due(compaction, NOW, 100, DiskSpace::Ample)
    }

    #[test]
    fn during_a_restore_the_log_grows_to_its_limit() {
        let mut compaction = Compaction {
            is_restoring: true,
            ..Compaction::default()
        };
        assert!(!grown(&mut compaction, 1023) && grown(&mut compaction, 1));
    }

    #[test]
    fn the_log_grows_by_half_of_the_state_within_bounds() {
        for (snapshot_mib, log_mib) in [(0, 16), (10, 16), (100, 50), (4000, 256)] {
            let mut compaction = Compaction::new(1, snapshot_mib << 20);
            assert!(
                !grown(&mut compaction, log_mib - 1),
                "{snapshot_mib} MiB of state"
            );
            assert!(grown(&mut compaction, 1), "{snapshot_mib} MiB of state");
            assert!(!grown(&mut compaction, 1000), "one at a time");
        }
    }

    #[test]
    fn the_log_keeps_the_entries_after_the_snapshot_before_the_newest() {
        let mut compaction = Compaction::new(0, 0);
        assert_eq!(compaction.saved(NOW, 10, 1, DiskSpace::Ample), None);
        assert_eq!(compaction.saved(NOW, 20, 1, DiskSpace::Ample), Some(10));
    }

    #[test]
    fn on_a_full_disk_the_log_is_dropped_up_to_the_newest_snapshot() {
        let mut compaction = Compaction::new(10, 1);
        assert_eq!(compaction.make_room(), Some(10));
        assert_eq!(compaction.make_room(), None, "once");
        assert!(is_due(&mut compaction, NOW, 11, DiskSpace::Low));
        assert_eq!(compaction.saved(NOW, 11, 1, DiskSpace::Low), Some(11));
        assert!(
            !is_due(&mut compaction, NOW, 12, DiskSpace::Low),
            "no new snapshot after each delete"
        );
        assert!(is_due(
            &mut compaction,
            NOW + RETRY_AFTER,
            12,
            DiskSpace::Low
        ));
    }

    #[test]
    fn a_failed_snapshot_is_retried_later() {
        let mut compaction = Compaction::new(1, 0);
        assert!(grown(&mut compaction, 16));
        assert_eq!(compaction.failed(NOW, false), None);
        assert!(!grown(&mut compaction, 0));
        assert!(
            is_due(&mut compaction, NOW + RETRY_AFTER, 100, DiskSpace::Ample),
            "its bytes still count"
        );
    }

    #[test]
    fn a_snapshot_that_found_the_disk_full_is_retried_at_once_if_the_log_can_shrink() {
        let mut compaction = Compaction::new(7, 0);
        assert!(grown(&mut compaction, 16));
        assert_eq!(compaction.failed(NOW, true), Some(7));
        assert!(grown(&mut compaction, 0));
        assert_eq!(compaction.failed(NOW, true), None);
        assert!(!grown(&mut compaction, 0));
    }

    #[test]
    fn a_larger_state_waits_for_more_changes_of_other_rows() {
        let snapshot_entries = 16_384;
        let snapshot_bytes = 256 << 20;
        let config = ReplicaConfig {
            snapshot_entries,
            snapshot_bytes,
            ..ReplicaConfig::default()
        };
        for (snapshot_mib, changes) in [(0, 16_384), (32, 16_384), (40, 20_480), (400, 204_800)] {
            let mut compaction = Compaction::new(0, snapshot_mib << 20);
            let mut applied = 0;
            for (entries, expected) in [(changes - 1, false), (1, true)] {
                compaction.changed(entries, &[]);
                applied += entries as u64;
                let is_due = compaction.due(NOW, applied, &config, DiskSpace::Ample, false);
                assert_eq!(
                    is_due, expected,
                    "{snapshot_mib} MiB of state, {applied} changes"
                );
            }
        }
    }

    #[test]
    fn many_writes_of_keys_are_no_reason_to_write_a_large_state() {
        let key = Event::Kv {
            key: "a".into(),
            removed: false,
        };
        for (snapshot_mib, event, expected) in [
            (100, &key, false),
            (2, &key, true),
            (100, &Event::Reset, true),
        ] {
            let mut compaction = Compaction::new(1, snapshot_mib << 20);
            compaction.applied(1 << 20);
            compaction.changed(4, &vec![event.clone(); 4]);
            assert_eq!(
                is_due(&mut compaction, NOW, 2_000_000, DiskSpace::Ample),
                expected
            );
        }
    }
}
