//! Removes the tombstones of deleted keys after about 15 minutes, so that they do not fill the
//! memory. A tombstone has an index but no time. So the leader notes the current index every 30
//! seconds. Once such a sample is old enough, so are all tombstones up to its index.

use std::collections::VecDeque;
use std::time::Duration;

use tribune_state::Index;

/// The age at which a tombstone is removed.
const AGE_MAX: Duration = Duration::from_secs(15 * 60);

/// How often the leader notes the current index together with the time. Tombstones have only an
/// index, so their age is looked up in these notes, and is accurate to this interval.
const STEP: Duration = Duration::from_secs(30);

/// Samples of the current index over time, from which the leader derives the age of a tombstone.
#[derive(Debug, Default)]
pub(crate) struct Tombstones {
    /// Pairs of a time and the cluster's index at that time, oldest first. They show roughly when a
    /// tombstone with a given index was created.
    samples: VecDeque<(Duration, Index)>,
    /// Tombstones up to this index are old enough to be removed.
    removable_through: Index,
}

/// The maximum number of tombstones that one entry removes, so that applying it takes little time.
pub(crate) const TOMBSTONES_PER_ENTRY_MAX: u32 = 1024;

impl Tombstones {
    /// Periodically records the `current` index with the time, which later tells how old a
    /// tombstone is. If the `oldest` tombstone is due for removal, returns the index up to which
    /// tombstones may be removed.
    pub fn tick(&mut self, now: Duration, current: Index, oldest: Option<Index>) -> Option<Index> {
        let needs_sample = match self.samples.back() {
            Some((sampled_at, index)) => now >= *sampled_at + STEP && *index != current,
            None => true,
        };
        if needs_sample {
            self.samples.push_back((now, current));
        }
        while let Some((sampled_at, index)) = self.samples.front()
            && now >= *sampled_at + AGE_MAX
        {
            self.removable_through = *index;
            self.samples.pop_front();
        }
        match oldest {
            Some(oldest) if oldest <= self.removable_through => Some(self.removable_through),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_are_due_after_their_time_until_the_last_is_removed() {
        let mut tombstones = Tombstones::default();
        let oldest = Some(Index(5));
        assert_eq!(tombstones.tick(Duration::ZERO, Index(7), oldest), None);
        assert_eq!(tombstones.tick(AGE_MAX - STEP, Index(9), oldest), None);
        for _ in 0..3 {
            assert_eq!(tombstones.tick(AGE_MAX, Index(9), oldest), Some(Index(7)));
        }
        assert_eq!(tombstones.tick(AGE_MAX, Index(9), Some(Index(8))), None);
        assert_eq!(tombstones.tick(AGE_MAX, Index(9), None), None);
    }
}
