//! How long each member needs to store an entry, as the leader sees it. The leader knows that from
//! the acknowledgements, and measures its own disk in the same way. The tags in the gossip pool
//! cannot compare disks: when all turn slow at once, the tags arrive after the decision.
//!
//! Delays are counted in ticks, so that they scale with the timeouts of consensus.

use tribune_sorted::SortedMap;

use crate::consensus::Consensus;

/// A voter's longest time to store an entry is remembered for this number of ticks (ten seconds). A
/// bad disk finishes some writes quickly, so the latest write alone could make it look healthy.
const REMEMBERED_TICKS: u32 = 100;

/// How long each voter takes to store an entry, by Raft id.
#[derive(Debug, Default)]
pub(super) struct WriteDelays(SortedMap<u64, WriteDelay>);

impl WriteDelays {
    /// Updates the measurement of how long each voter takes to store a log entry. Call this at each
    /// tick of a leader.
    pub fn tick(&mut self, consensus: &Consensus) {
        let members = consensus.members();
        self.0.retain(|id, _| members.contains(*id));
        for id in members.voters.iter().chain(&members.old_voters) {
            self.0.entry(*id).or_default();
        }
        let last_index = consensus.last_index();
        for (id, delay) in &mut self.0 {
            delay.tick(consensus.last_index_of(*id), last_index);
        }
    }

    /// The longest time, in ticks, that a voter has recently taken to store a log entry. An entry
    /// that the voter has not stored yet counts with the time that has passed so far.
    pub fn ticks(&self, id: u64) -> u32 {
        self.0.get(&id).map_or(0, WriteDelay::ticks)
    }
}

/// Measures how long one voter takes to store log entries, by timing one entry at a time.
#[derive(Debug, Default)]
struct WriteDelay {
    /// The index of the next entry that the voter is expected to store. The timer runs from when
    /// the leader's log contains this entry until the voter has stored it.
    awaited_index: u64,
    waited_ticks: u32,
    /// How long the voter took to store the last entry that was timed. Unlike `longest_ticks`, this
    /// value does not expire, so a slow disk does not look healthy just because nothing is being
    /// written.
    previous_ticks: u32,
    longest_ticks: u32,
    /// The number of ticks since `longest_ticks` was last set.
    longest_age_ticks: u32,
}

impl WriteDelay {
    fn tick(&mut self, stored_index: u64, last_index: u64) {
        if stored_index >= self.awaited_index {
            self.previous_ticks = std::mem::take(&mut self.waited_ticks);
            self.awaited_index = last_index.max(stored_index + 1);
        } else if self.awaited_index <= last_index {
            self.waited_ticks = self.waited_ticks.saturating_add(1);
        }
        self.longest_age_ticks += 1;
        if self.waited_ticks >= self.longest_ticks || self.longest_age_ticks > REMEMBERED_TICKS {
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
