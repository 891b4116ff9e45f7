//! Measures the running time, which is the time that the cluster has run. Marks map log indexes to
//! the running time at which they were written, so the age of a row follows from its index.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::ids::Index;

/// The shortest time between two new marks, and so the precision of a short age.
const MARK_INTERVAL_MS: u64 = 1000;
/// A long age may be underestimated by one part in this many, which is 1 %. At that precision, ten
/// years need about 2,000 marks.
const PRECISION_PARTS: u64 = 100;
/// Marks are merged whenever their number is a multiple of this, which spreads the work.
const MERGE_EVERY_MARKS: usize = 32;

/// The cluster's running time, now and at earlier entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AgeClock {
    /// The running time at the last entry. It starts at the cluster's date, so that times which
    /// were stored before it started can be compared with it.
    now_ms: u64,
    /// The timestamp of the last entry, or `None` if the next one may come from another clock.
    last_stamp_ms: Option<u64>,
    /// The marks, oldest first. The first mark covers all entries from before this clock started.
    marks: Arc<Vec<AgeMark>>,
}

/// Records that all entries up to the index `through` had been written when the running time was
/// `at_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
struct AgeMark {
    through: Index,
    at_ms: u64,
}

impl AgeClock {
    /// Starts the clock with the entry that has this index and this stamp.
    pub fn start(index: Index, stamp_ms: u64) -> AgeClock {
        let first = AgeMark {
            through: index,
            at_ms: stamp_ms,
        };
        AgeClock {
            now_ms: stamp_ms,
            last_stamp_ms: Some(stamp_ms),
            marks: Arc::new(vec![first]),
        }
    }

    /// The running time at the last entry. Only the difference between two readings has a meaning.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns the running time that a next entry with this timestamp would have. Returns `None` if
    /// the clock is interrupted, or if the timestamp is earlier than that of the last entry.
    pub fn running_ms_at(&self, stamp_ms: u64) -> Option<u64> {
        let passed_ms = stamp_ms.checked_sub(self.last_stamp_ms?)?;
        Some(self.now_ms.saturating_add(passed_ms))
    }

    /// Returns a lower bound on the time that the cluster has run since the entry with this index.
    pub fn age_ms(&self, index: Index) -> u64 {
        let position = self.marks.partition_point(|mark| mark.through < index);
        self.marks
            .get(position)
            .map_or(0, |mark| self.now_ms.saturating_sub(mark.at_ms))
    }

    /// True if the entry with this index was written after this clock had started. Earlier entries
    /// may be much older than [`AgeClock::age_ms`] says.
    pub fn covers(&self, index: Index) -> bool {
        self.marks
            .first()
            .is_some_and(|first| first.through < index)
    }

    /// Advances the running time to the next entry, which has this index and this timestamp.
    pub fn advance(&mut self, index: Index, stamp_ms: u64) {
        let previous = AgeMark {
            through: Index(index.0.saturating_sub(1)),
            at_ms: self.now_ms,
        };
        self.now_ms = self.running_ms_at(stamp_ms).unwrap_or(self.now_ms);
        self.last_stamp_ms = Some(stamp_ms);

        let needs_mark = self.marks.last().is_none_or(|last| {
            last.through < previous.through
                && self.now_ms.saturating_sub(last.at_ms) >= MARK_INTERVAL_MS
        });
        if needs_mark {
            self.add_mark(previous);
        }
    }

    /// Stops the clock until the next entry, so that the time in between is not counted.
    pub(crate) fn interrupt(&mut self) {
        self.last_stamp_ms = None;
    }

    /// True if the last log entry had no command. Such an entry interrupts the clock.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.last_stamp_ms.is_none()
    }

    fn add_mark(&mut self, mark: AgeMark) {
        let marks = Arc::make_mut(&mut self.marks);
        marks.push(mark);
        if marks.len().is_multiple_of(MERGE_EVERY_MARKS) {
            *marks = merge_marks(marks, self.now_ms);
        }
    }
}

/// Drops the marks that are not needed for the precision of [`PRECISION_PARTS`]. The entries of a
/// dropped mark then belong to the next mark, so they can only seem younger than they are.
fn merge_marks(marks: &[AgeMark], now_ms: u64) -> Vec<AgeMark> {
    let mut kept: Vec<AgeMark> = Vec::with_capacity(marks.len());
    for mark in marks {
        if let [.., before, _candidate] = kept.as_slice() {
            let error_ms = mark.at_ms.saturating_sub(before.at_ms);
            if error_ms <= now_ms.saturating_sub(mark.at_ms) / PRECISION_PARTS {
                kept.pop();
            }
        }
        kept.push(*mark);
    }
    kept
}

/// Gives the age of a row from the index at which the row was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowAges<'a> {
    clock: &'a AgeClock,
    /// The index of the last restore. A restored row may carry an index of another cluster, so its
    /// age starts at the restore.
    restored: Index,
}

impl<'a> RowAges<'a> {
    /// Returns `None` if the cluster has no age clock. That is the case below `LEVEL_EXPIRY`, where
    /// dates alone decide what is removed.
    pub fn new(clock: Option<&'a AgeClock>, restored: Index) -> Option<RowAges<'a>> {
        Some(RowAges {
            clock: clock?,
            restored,
        })
    }

    pub fn age_ms(self, written: Index) -> u64 {
        self.clock.age_ms(written.max(self.restored))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ten_years_of_entries_need_few_marks() {
        let mut clock = AgeClock::start(Index(1), 0);
        let mut stamp_ms = 0;
        // The pauses shrink from days to seconds, so that entries of every age exist.
        for number in 0..4000 {
            stamp_ms += 1000 << ((4000 - number) / 190);
            clock.advance(Index(2 + number), stamp_ms);
        }
        assert!(clock.age_ms(Index(1)) > 10 * 365 * 24 * 3_600_000);
        assert!(clock.marks.len() < 2500, "{}", clock.marks.len());
    }

    proptest! {
        #[test]
        fn an_age_is_never_too_high_and_at_most_a_little_too_low(
            pauses_ms in prop::collection::vec(prop_oneof![0..1500_u64, 0..100_000_u64], 300),
        ) {
            let mut clock = AgeClock::start(Index(0), 0);
            let mut stamps_ms = vec![0];
            for (index, pause_ms) in (1..).map(Index).zip(pauses_ms) {
                stamps_ms.push(clock.now_ms() + pause_ms);
                clock.advance(index, clock.now_ms() + pause_ms);
            }
            for (index, stamp_ms) in (0..).map(Index).zip(stamps_ms) {
                let true_ms = clock.now_ms() - stamp_ms;
                prop_assert!(clock.age_ms(index) <= true_ms);
                prop_assert!(true_ms - clock.age_ms(index) <= MARK_INTERVAL_MS + true_ms / 100);
            }
        }
    }
}
