//! Tells how old a row is from the index of the log entry that wrote it.
//!
//! Ages are measured in running time: a clock that advances by the difference between the
//! timestamps of consecutive log entries, and that pauses during a change of leader. About once a
//! second, a mark records the clock's reading together with a log index. An entry is dated by the
//! first mark at or after its index. Old marks are thinned out, so that the list stays short.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::ids::Index;

/// The minimum time between two `AgeMark`s, which record when log entries were written. The age of
/// a recent entry is therefore accurate to about this much.
const MARK_INTERVAL_MS: u64 = 1000;
/// The clock records when log entries were written in a list of `AgeMark`s, which it thins out to
/// save memory. That may make an entry seem younger, by at most one part in this many (1 %). At
/// this precision, about 2,000 marks cover ten years.
const PRECISION_PARTS: u64 = 100;
/// The list of `AgeMark`s is thinned out when its length is a multiple of this number. It is not
/// done more often, because it takes a pass over the whole list.
const MERGE_EVERY_MARKS: usize = 32;

/// A clock that measures how long the cluster has been running. It also remembers roughly what time
/// it showed at each past log index. This gives the age of a row from the index at which the row
/// was written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AgeClock {
    /// This clock's reading as of the last log entry. It advances only while the cluster runs.
    ///
    /// The first reading is the wall-clock time at which this clock was started, and not zero.
    /// Readings can thus be compared with wall-clock timestamps that were stored before this clock
    /// existed.
    now_ms: u64,
    /// The wall-clock timestamp of the last log entry. This clock advances by the difference
    /// between that timestamp and the next entry's. `None` if the next entry may come from a new
    /// leader, because the difference between two machines' clocks does not measure elapsed time.
    last_stamp_ms: Option<u64>,
    /// Records of how long the cluster had been running when certain log entries were written,
    /// oldest first. An entry from before the first record is treated as if it had been written at
    /// that record's time.
    marks: Arc<Vec<AgeMark>>,
}

/// A past reading of the `AgeClock`: all log entries up to the index `through` had been written
/// when the clock showed `at_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
struct AgeMark {
    through: Index,
    at_ms: u64,
}

impl AgeClock {
    /// Starts measuring the cluster's running time at the log entry `index`, whose wall-clock
    /// timestamp is `stamp_ms`.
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

    /// Returns this clock's reading as of the last applied log entry. A single reading has no
    /// meaning, but the difference between two is how long the cluster ran in between.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns what this clock would show if the next log entry had the wall-clock timestamp
    /// `stamp_ms`.
    ///
    /// Returns `None` if `stamp_ms` is before the last entry's timestamp. Also returns `None` right
    /// after a change of leader, because the time between two leaders' entries is not counted.
    pub fn running_ms_at(&self, stamp_ms: u64) -> Option<u64> {
        let passed_ms = stamp_ms.checked_sub(self.last_stamp_ms?)?;
        Some(self.now_ms.saturating_add(passed_ms))
    }

    /// Returns a lower bound on the time that the cluster has run since the entry with this index.
    pub fn age_ms(&self, index: Index) -> u64 {
        let position = self.marks.partition_point(|mark| mark.through < index);
        match self.marks.get(position) {
            Some(mark) => self.now_ms.saturating_sub(mark.at_ms),
            // No record in `self.marks` covers this log index yet, so the entry may have been
            // written just now. Its age counts as 0 ms.
            None => 0,
        }
    }

    /// True if the log entry `index` was written after the cluster began to measure its running
    /// time. For an earlier entry, [`AgeClock::age_ms`] counts only the time since the measuring
    /// began, so the entry may be much older.
    pub fn covers(&self, index: Index) -> bool {
        self.marks
            .first()
            .is_some_and(|first| first.through < index)
    }

    /// Adds the time since the previous log entry to the cluster's running time. That time is taken
    /// from the entries' timestamps, so that all servers compute the same value. `index` and
    /// `stamp_ms` are the index and the wall-clock timestamp of the entry being applied.
    pub fn advance(&mut self, index: Index, stamp_ms: u64) {
        // Date the previous log entry before the clock advances. Otherwise an entry from before an
        // idle hour would seem to have been written just now.
        let previous_entry = AgeMark {
            through: Index(index.0.saturating_sub(1)),
            at_ms: self.now_ms,
        };
        self.now_ms = self.running_ms_at(stamp_ms).unwrap_or(self.now_ms);
        self.last_stamp_ms = Some(stamp_ms);

        let needs_mark = self.marks.last().is_none_or(|last_mark| {
            let has_unmarked_entries = last_mark.through < previous_entry.through;
            // To tell the age of data, this clock keeps marks, each of which records when a log
            // entry was written. Add a mark for the previous entry if the last mark is old enough
            // by now. That includes the pause before the current entry, so that the last entry
            // before an idle period gets its own mark. Otherwise it would be dated by a later mark
            // and seem younger, and the data that it wrote would expire late.
            let since_last_mark_ms = self.now_ms.saturating_sub(last_mark.at_ms);
            has_unmarked_entries && since_last_mark_ms >= MARK_INTERVAL_MS
        });
        if needs_mark {
            self.add_mark(previous_entry);
        }
    }

    /// Stops counting the cluster's running time until the next log entry is applied. Call this
    /// when the leader may have changed. Running time is measured between the timestamps of log
    /// entries, and the clocks of two leaders may disagree.
    pub(crate) fn interrupt(&mut self) {
        self.last_stamp_ms = None;
    }

    /// True if the measurement of the cluster's running time is paused, so that the time until the
    /// next log entry will not be counted. It pauses after an entry that has no command, and thus
    /// no timestamp, such as a new leader's first entry.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.last_stamp_ms.is_none()
    }

    fn add_mark(&mut self, mark: AgeMark) {
        let marks = Arc::make_mut(&mut self.marks);
        marks.push(mark);
        if marks.len().is_multiple_of(MERGE_EVERY_MARKS) {
            *marks = thin_out(marks, self.now_ms);
        }
    }
}

/// Drops the marks that add little precision. The log entries of a dropped mark are dated by a
/// later mark, so they can seem younger than they are, but never older. [`PRECISION_PARTS`] limits
/// the error.
fn thin_out(marks: &[AgeMark], now_ms: u64) -> Vec<AgeMark> {
    let mut kept: Vec<AgeMark> = Vec::with_capacity(marks.len());
    for mark in marks {
        // A mark is a timestamp that dates all log entries since the previous mark, and so gives
        // the age of the data that they wrote. If the last mark in `kept` is dropped to save
        // memory, its entries get the later timestamp of `mark`. They then seem too young by at
        // most the time from `second_last` to `mark`. Accept that error if it is small compared
        // with their age.
        if let [.., second_last, _last] = kept.as_slice() {
            let error_ms = mark.at_ms.saturating_sub(second_last.at_ms);
            let age_ms = now_ms.saturating_sub(mark.at_ms);
            if error_ms <= age_ms / PRECISION_PARTS {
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
    /// The index of the last restore from a backup. The age of a restored row is counted from this
    /// index, because the row's own index may come from another cluster, and then says nothing
    /// about its age here.
    restored: Index,
}

impl<'a> RowAges<'a> {
    /// Prepares to look up the ages of rows in `clock`, which records when each log index was
    /// written. Returns `None` if the cluster has no such clock yet, because its data format is
    /// older than `LEVEL_EXPIRY`. Callers must then use the rows' wall-clock timestamps instead.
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
