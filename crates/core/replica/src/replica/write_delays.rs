//! Measures, on the leader, how long each voter needs to store a log entry. The leader times the
//! acknowledgements, and measures its own disk in the same way. Servers also report slow disks by
//! gossip, but when all disks turn slow at once, those reports arrive too late to compare them.
//!
//! Delays are counted in ticks, so that they scale with the timeouts of consensus.

use tribune_sorted::SortedMap;

use crate::consensus::Consensus;

/// A voter's longest time to store an entry is remembered for this number of ticks (ten seconds). A
/// bad disk finishes some writes quickly, so the latest write alone could make it look healthy.
const REMEMBERED_TICKS: u32 = 100;

/// How long each voter takes to store an entry, by Raft id.
#[derive(Debug, Default)]
pub(super) struct WriteDelays {
    by_id: SortedMap<u64, WriteDelay>,
}

impl WriteDelays {
    /// Updates the measurement of how long each voter takes to store a log entry. Call this at each
    /// tick of a leader.
    pub fn tick(&mut self, consensus: &Consensus) {
        let members = consensus.members();
        self.by_id.retain(|id, _| members.contains(*id));
        for id in members.voters.iter().chain(&members.old_voters) {
            self.by_id.entry(*id).or_default();
        }
        let last_index = consensus.last_index();
        for (id, delay) in &mut self.by_id {
            delay.tick(consensus.last_index_of(*id), last_index);
        }
    }

    /// The longest time, in ticks, that a voter has recently taken to store a log entry. An entry
    /// that the voter has not stored yet counts with the time that has passed so far.
    pub fn ticks(&self, id: u64) -> u32 {
        self.by_id.get(&id).map_or(0, WriteDelay::ticks)
    }
}

/// Measures how long one voter takes to store log entries, by timing one entry at a time.
///
/// `waited_ticks` counts the running measurement, and moves to `previous_ticks` when the voter has
/// stored the entry. `longest_ticks` is the recent peak of `waited_ticks`. The reported delay is
/// the larger of `previous_ticks` and `longest_ticks`.
#[derive(Debug, Default)]
struct WriteDelay {
    /// The index of the log entry that is being timed. If the voter has stored the whole log, this
    /// is the entry that will be appended next. The timing starts once that entry is in the
    /// leader's log, so idle time does not count.
    awaited_index: u64,
    /// The number of ticks that the leader has waited so far for this voting server to store the
    /// log entry at `awaited_index`.
    waited_ticks: u32,
    /// The result of the last completed measurement: the number of ticks that this voting server
    /// took to store one log entry. The value never expires, so a slow disk does not look healthy
    /// just because nothing is being written.
    previous_ticks: u32,
    /// The longest time that this voting server has recently taken to store a log entry. The value
    /// is forgotten after `REMEMBERED_TICKS`.
    longest_ticks: u32,
    /// The age of the measurement in `longest_ticks`, in ticks. It is used to forget a slow disk
    /// write after a while.
    longest_age_ticks: u32,
}

impl WriteDelay {
    /// Advances the measurement of how long one voting server takes to store a log entry. Call this
    /// once per tick. `stored_index` is the last entry that the server has stored, and `last_index`
    /// is the last entry in the leader's log.
    fn tick(&mut self, stored_index: u64, last_index: u64) {
        self.time_awaited_entry(stored_index, last_index);
        self.update_longest();
    }

    /// Times how long the voter takes to store the log entry at `awaited_index`. Counts one more
    /// tick while the voter lacks that entry. Once the voter has it, records the result and picks
    /// the next entry to time.
    fn time_awaited_entry(&mut self, stored_index: u64, last_index: u64) {
        let is_awaited_stored = stored_index >= self.awaited_index;
        let is_awaited_in_log = self.awaited_index <= last_index;
        if is_awaited_stored {
            self.previous_ticks = std::mem::take(&mut self.waited_ticks);
            // Next, measure how long the voter takes to store the newest entry in the leader's log.
            // If the voter already has that entry, use the next one that the leader appends.
            self.awaited_index = last_index.max(stored_index + 1);
        } else if is_awaited_in_log {
            self.waited_ticks = self.waited_ticks.saturating_add(1);
        }
    }

    /// Updates `longest_ticks`, the longest time that the voter has recently taken to store a log
    /// entry. The current measurement replaces that value if it is at least as long, or if the
    /// value is older than `REMEMBERED_TICKS`.
    fn update_longest(&mut self) {
        self.longest_age_ticks += 1;
        let is_longest_outdated = self.longest_age_ticks > REMEMBERED_TICKS;
        if self.waited_ticks >= self.longest_ticks || is_longest_outdated {
            self.longest_ticks = self.waited_ticks;
            self.longest_age_ticks = 0;
        }
    }

    fn ticks(&self) -> u32 {
        self.longest_ticks.max(self.previous_ticks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_counts_for_ten_seconds_and_until_a_later_entry_is_stored() {
        let mut delay = WriteDelay::default();
        let mut run = |ticks: u32, stored_index, last_index| {
            (0..ticks).for_each(|_| delay.tick(stored_index, last_index));
            delay.ticks()
        };
        assert_eq!(run(50, 1, 1), 0, "an idle member is not slow");
        assert_eq!(run(25, 1, 2), 25);
        assert_eq!(run(1, 2, 2), 25);
        assert_eq!(
            run(REMEMBERED_TICKS - 1, 3, 3),
            25,
            "one quick write proves little"
        );
        assert_eq!(run(1, 3, 3), 0);
        assert_eq!(run(25, 3, 4), 25);
        assert_eq!(run(500, 4, 4), 25, "nothing shows that it has recovered");
        assert_eq!(run(1, 5, 5), 0);
    }
}
