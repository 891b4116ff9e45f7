//! The replica's clock. It stops while the process or the machine is suspended, so that a
//! suspension does not expire sessions or lock delays early. This module also notices a wall clock
//! that jumps, or that differs from the leader's.
//!
//! Three times appear here. `driver_now` is the monotonic time of the code that runs the replica,
//! `now` counts the same time without suspensions, and `wall_ms` is the date.

use std::time::Duration;

use tribune_state::mesh_ca::BACKDATING_S;

use crate::consensus::ELECTION_TICKS;

/// The interval between two ticks of consensus and of the leader's tasks. The configuration may
/// multiply it, and with it all timeouts of consensus.
const TICK: Duration = Duration::from_millis(100);

/// The wall clock counts as having jumped if its progress differs from that of the monotonic clock
/// by at least this much. Smaller differences are expected, because the two clocks are not read at
/// the same instant.
const JUMP_MS_MIN: u64 = 2000;

/// This server's wall clock counts as ahead of the leader's once the timestamps of new log entries
/// have been behind it by a roughly constant amount for this long. A single entry with an old
/// timestamp may just have been delayed.
const STEADY_MS_MIN: u64 = 10_000;

/// The replica's clock.
#[derive(Debug)]
pub(crate) struct Clock {
    tick_interval: Duration,
    /// The most that one call of `advance` can move this clock forward. Any time beyond that is
    /// treated as a suspension of the process, and is not counted.
    gap_max: Duration,
    /// The monotonic time that was last passed to [`Clock::advance`].
    last_driver_now: Duration,
    /// The time since the replica started. Periods in which the process or the machine was
    /// suspended are not counted.
    now: Duration,
    /// The value of `now` at the last tick.
    ticked_at: Duration,
    /// The latest reading of the wall clock, in milliseconds since 1970. It may jump.
    pub wall_ms: u64,
    /// The wall time minus the monotonic time, as of the last call of `set_wall`. A change in this
    /// offset reveals that the wall clock has jumped.
    wall_offset_ms: Option<i64>,
}

impl Clock {
    /// Creates a clock that starts at zero. `driver_now` is the caller's current monotonic time.
    /// `multiplier` scales the interval between Raft ticks, and with it all Raft timeouts.
    pub fn new(driver_now: Duration, multiplier: u32) -> Clock {
        let tick_interval = TICK * multiplier.max(1);
        Clock {
            tick_interval,
            gap_max: tick_interval * ELECTION_TICKS / 2,
            last_driver_now: driver_now,
            now: Duration::ZERO,
            ticked_at: Duration::ZERO,
            wall_ms: 0,
            wall_offset_ms: None,
        }
    }

    /// The time between two heartbeats of a leader.
    pub fn heartbeat_interval(&self) -> Duration {
        self.tick_interval
    }

    /// The minimum time without a leader after which a follower starts an election.
    pub fn election_timeout(&self) -> Duration {
        self.tick_interval * ELECTION_TICKS
    }

    /// The time since the replica started, not counting the time for which it was suspended.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// The monotonic time that was last passed to `advance`. Unlike `now`, it is not adjusted for
    /// suspensions of the process.
    pub fn driver_now(&self) -> Duration {
        self.last_driver_now
    }

    /// Advances this clock by the time since the last call. `driver_now` is the caller's current
    /// monotonic time.
    ///
    /// A gap longer than `gap_max` means that the process was suspended. The clock then advances by
    /// only `gap_max`, so that sessions do not expire while their clients could not renew them.
    /// Returns true after such a gap, because the other servers may have elected a new leader
    /// meanwhile.
    pub fn advance(&mut self, driver_now: Duration) -> bool {
        let passed = driver_now.saturating_sub(self.last_driver_now);
        self.last_driver_now = self.last_driver_now.max(driver_now);
        self.now += passed.min(self.gap_max);
        passed > self.gap_max
    }

    /// Records the current wall time. If the wall clock has jumped since the previous call, returns
    /// the size of the jump in milliseconds, which is negative for a jump back.
    ///
    /// Call [`Clock::advance`] first. Jumps are detected by comparing the wall time with the
    /// monotonic time, and `advance` updates the latter.
    pub fn set_wall(&mut self, wall_ms: u64) -> Option<i64> {
        self.wall_ms = wall_ms;
        let driver_ms = i64::try_from(self.last_driver_now.as_millis()).unwrap_or(i64::MAX);
        let offset_ms = i64::try_from(wall_ms)
            .unwrap_or(i64::MAX)
            .saturating_sub(driver_ms);
        // The first call has no earlier offset to compare with.
        let earlier_offset_ms = self.wall_offset_ms.replace(offset_ms)?;
        let jump_ms = offset_ms.saturating_sub(earlier_offset_ms);
        (jump_ms.unsigned_abs() >= JUMP_MS_MIN).then_some(jump_ms)
    }

    /// True if a tick is due. The next one is then due after a full interval.
    pub fn tick(&mut self) -> bool {
        let is_due = self.now >= self.ticked_at + self.tick_interval;
        if is_due {
            self.ticked_at = self.now;
        }
        is_due
    }

    /// The time until the next tick.
    pub fn until_tick(&self, driver_now: Duration) -> Duration {
        let passed = driver_now.saturating_sub(self.last_driver_now);
        (self.ticked_at + self.tick_interval).saturating_sub(self.now + passed)
    }
}

/// Detects a wrong clock by comparing this server's wall clock with the timestamps that leaders
/// have put on log entries. Old entries keep their timestamps, so this also notices when the clock
/// of a cluster's only server is set back. Differences up to [`BACKDATING_S`] are tolerated.
///
/// A timestamp in the future proves that a clock is wrong. A timestamp in the past may only mean
/// that the entry was delayed. But delays vary, whereas a wrong clock is off by a constant amount.
/// So this server's clock counts as ahead only if successive entries lag behind it by about the
/// same amount.
#[derive(Debug, Default)]
pub(crate) struct ClockSkew {
    last_stamp_ms: u64,
    /// The first of a run of log entries whose timestamps are behind this server's wall clock by a
    /// roughly constant amount. Later entries are compared with it, to tell how long the lag has
    /// been constant.
    first_late: Option<LateEntry>,
    /// True once the operator has been warned that this server's wall clock differs from the
    /// leader's. This prevents a new warning for every log entry, and is reset when the clocks
    /// agree again.
    is_reported: bool,
}

#[derive(Clone, Copy, Debug)]
struct LateEntry {
    stamp_ms: u64,
    lag_ms: i64,
}

impl ClockSkew {
    /// Compares this server's wall clock with the leader's timestamp on the newest applied entry.
    /// If that shows that the clocks differ, returns how many milliseconds this server's clock is
    /// ahead (negative if it is behind).
    ///
    /// The caller warns the operator about each returned value. To avoid repeated warnings, a
    /// difference is returned only once, until the clocks have agreed again.
    pub fn observe(&mut self, wall_ms: u64, stamp_ms: u64) -> Option<i64> {
        if stamp_ms == self.last_stamp_ms {
            return None;
        }
        self.last_stamp_ms = stamp_ms;
        let lag_ms = wall_ms.cast_signed().saturating_sub(stamp_ms.cast_signed());
        let tolerated_ms = BACKDATING_S * 1000;
        if lag_ms.unsigned_abs() <= tolerated_ms {
            self.first_late = None;
            self.is_reported = false;
            return None;
        }
        let is_stamp_in_future = lag_ms < 0;
        let is_proven = is_stamp_in_future || self.is_steady(LateEntry { stamp_ms, lag_ms });
        if !is_proven || self.is_reported {
            return None;
        }
        self.is_reported = true;
        Some(lag_ms)
    }

    /// Records a log entry whose timestamp lags behind this server's wall clock. Returns true if
    /// entries have lagged by about the same amount for at least `STEADY_MS_MIN`. That shows that
    /// this server's clock is ahead of the leader's, whereas a single late entry may just have been
    /// delayed.
    fn is_steady(&mut self, entry: LateEntry) -> bool {
        match self.first_late {
            Some(first) if first.lag_ms.abs_diff(entry.lag_ms) < JUMP_MS_MIN => {
                entry.stamp_ms.saturating_sub(first.stamp_ms) >= STEADY_MS_MIN
            }
            _ => {
                self.first_late = Some(entry);
                false
            }
        }
    }
}

pub(crate) fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reported differences in seconds, for pairs of the wall time and an entry's date.
    fn reports(readings_s: &[(u64, u64)]) -> Vec<i64> {
        let mut skew = ClockSkew::default();
        let observe = |&(wall_s, stamp_s): &(u64, u64)| skew.observe(wall_s * 1000, stamp_s * 1000);
        readings_s
            .iter()
            .filter_map(observe)
            .map(|ahead_ms| ahead_ms / 1000)
            .collect()
    }

    #[test]
    fn a_clock_behind_the_log_is_reported_at_once_and_again_after_a_repair() {
        assert_eq!(reports(&[(100, 900), (101, 901)]), [-800]);
        assert_eq!(reports(&[(100, 900), (902, 902), (103, 903)]), [-800, -800]);
    }

    #[test]
    fn a_difference_of_up_to_a_minute_is_not_reported() {
        assert_eq!(reports(&[(100, 160)]), [0; 0]);
        assert_eq!(reports(&[(100, 161)]), [-61]);
    }

    #[test]
    fn a_clock_ahead_of_the_leader_is_reported_once_the_lag_is_steady() {
        assert_eq!(reports(&[(900, 100), (905, 105)]), [0; 0]);
        assert_eq!(
            reports(&[(900, 100), (905, 105), (910, 110), (920, 120)]),
            [800]
        );
    }

    #[test]
    fn neither_an_idle_log_nor_catching_up_is_taken_for_a_wrong_clock() {
        assert_eq!(reports(&[(100, 100), (900, 100), (1900, 100)]), [0; 0]);
        assert_eq!(
            reports(&[(900, 100), (901, 300), (902, 600), (903, 903)]),
            [0; 0]
        );
    }
}
