//! The machine of the agent: clocks with a wrong speed, suspensions, and the running time of the
//! agent.

use std::time::Duration;

use tribune_agent_core::{Downtime, Heartbeat};

use super::setup::Fault;

/// The wall clock at the beginning of every world, in milliseconds since 1970.
const WALL_START_MS: i64 = 1_700_000_000_000;

/// A process may overlook a gap up to this length.
const GAP_UNNOTICED: Duration = Duration::from_secs(2);

/// A point in the running time of the agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// The time on its clock.
    pub clock: Duration,
    /// The minimum time on that clock in which the process did not run.
    least_lost: Duration,
    /// The maximum time in which the process may assume that it did not run.
    most_lost: Duration,
}

impl Mark {
    /// The maximum running time since this point. Nothing may happen earlier than this allows.
    pub fn most_since(&self, now: &Mark) -> Duration {
        let lost = now.least_lost.saturating_sub(self.least_lost);
        now.clock.saturating_sub(self.clock).saturating_sub(lost)
    }

    /// The minimum running time since this point. Something that is due by this time is overdue.
    pub fn least_since(&self, now: &Mark) -> Duration {
        let lost = now.most_lost.saturating_sub(self.most_lost);
        now.clock.saturating_sub(self.clock).saturating_sub(lost)
    }
}

/// The machine's last boot, and the heartbeat file by which an agent finds out about it.
///
/// Heartbeats ignore the jumps of the wall clock, which could hide a reboot or pretend one.
#[derive(Debug)]
pub struct Boot {
    /// The virtual time at which the machine is up.
    pub up_at: Duration,
    /// True from a reboot until an agent has published its restored state.
    pub is_fresh: bool,
    /// The content of the file. `None` stands for a damaged one.
    pub heartbeat: Option<Heartbeat>,
}

impl Boot {
    pub fn first() -> Boot {
        Boot {
            up_at: Duration::ZERO,
            is_fresh: false,
            heartbeat: None,
        }
    }

    /// Writes the heartbeat file.
    pub fn record_heartbeat(&mut self, now: Duration) {
        self.heartbeat = Some(self.clocks(now));
    }

    /// The downtime that an agent finds if it starts now.
    pub fn downtime(&self, now: Duration) -> Downtime {
        self.heartbeat.map_or(Downtime::Reboot, |last| {
            Downtime::between(last, self.clocks(now))
        })
    }

    fn clocks(&self, now: Duration) -> Heartbeat {
        Heartbeat {
            unix_time: now,
            uptime: now.saturating_sub(self.up_at),
        }
    }
}

/// The machine.
#[derive(Debug)]
pub struct Host {
    /// Identifies the process. It changes at each start and end.
    pub epoch: u64,
    /// True while faults may occur.
    pub faults_enabled: bool,
    /// How long a save takes on average while the disk is slow.
    pub slow_disk: Option<Duration>,
    /// True if the machine also loses power when the process dies at a call of the disk.
    pub dies_with_power: bool,
    /// True if the wall clock and the monotonic clock have diverged since the process started.
    pub clocks_diverged: bool,
    /// Faults that wait for a save.
    pub waiting: Vec<Fault>,
    per_mille: u32,
    /// A virtual time, and the monotonic clock at that time.
    at: (Duration, Duration),
    wall_offset_ms: i64,
    /// The start of the process on the monotonic clock.
    started: Duration,
    paused_until: Duration,
    /// The time since the last step in which the process did not run.
    gap: Duration,
    /// The part of the gap that was reported to the process.
    reported_gap: Duration,
    last: Mark,
}

impl Host {
    pub fn new(per_mille: u32) -> Host {
        Host {
            epoch: 0,
            faults_enabled: true,
            slow_disk: None,
            dies_with_power: false,
            clocks_diverged: false,
            waiting: Vec::new(),
            per_mille: per_mille.max(1),
            at: (Duration::ZERO, Duration::ZERO),
            wall_offset_ms: 0,
            started: Duration::ZERO,
            paused_until: Duration::ZERO,
            gap: Duration::ZERO,
            reported_gap: Duration::ZERO,
            last: Mark::default(),
        }
    }

    /// Starts a process. Returns its first point in time.
    pub fn start(&mut self, now: Duration) -> Mark {
        self.epoch += 1;
        self.started = self.monotonic(now);
        self.paused_until = Duration::ZERO;
        self.gap = Duration::ZERO;
        self.reported_gap = Duration::ZERO;
        self.clocks_diverged = false;
        self.last = Mark::default();
        self.last
    }

    /// The process has ended.
    pub fn end(&mut self) {
        self.epoch += 1;
        self.paused_until = Duration::ZERO;
    }

    fn monotonic(&self, now: Duration) -> Duration {
        let (real, clock) = self.at;
        clock + now.saturating_sub(real) * self.per_mille / 1000
    }

    /// The clock of the process.
    pub fn clock(&self, now: Duration) -> Duration {
        self.monotonic(now).saturating_sub(self.started)
    }

    /// The virtual time at which the clock of the process shows `clock`.
    pub fn time_of(&self, clock: Duration) -> Duration {
        let (real, at) = self.at;
        let left = (self.started + clock).saturating_sub(at);
        real + left * 1000 / self.per_mille + Duration::from_nanos(2)
    }

    /// The wall clock of the process.
    pub fn wall_ms(&self, now: Duration) -> u64 {
        let since = now * self.per_mille / 1000;
        let since = i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
        u64::try_from(WALL_START_MS + since + self.wall_offset_ms).unwrap_or(0)
    }

    /// The process makes a step. Returns the current point in time.
    pub fn step(&mut self, now: Duration) -> Mark {
        let mut mark = Mark {
            clock: self.clock(now),
            ..self.last
        };
        if !self.gap.is_zero() {
            let noticed = self.gap > GAP_UNNOTICED;
            mark.least_lost += if noticed {
                self.gap
            } else {
                self.reported_gap.min(self.gap)
            };
            mark.most_lost += mark.clock.saturating_sub(self.last.clock);
            self.gap = Duration::ZERO;
            self.reported_gap = Duration::ZERO;
        }
        self.last = mark;
        mark
    }

    /// The current point in time without a step; none during or after a gap.
    pub fn look(&self, now: Duration) -> Option<Mark> {
        let runs = self.gap.is_zero() && self.paused_until(now).is_none();
        runs.then(|| Mark {
            clock: self.clock(now),
            ..self.last
        })
    }

    /// Reports the length of a suspension to the process.
    pub fn report_gap(&mut self, span: Duration) {
        self.reported_gap += span;
    }

    /// Suspends the process, while its clock continues. Returns the length by its clock.
    pub fn pause(&mut self, now: Duration, until: Duration) -> Duration {
        let from = self.paused_until.max(now);
        let span = self.monotonic(until).saturating_sub(self.monotonic(from));
        self.gap += span;
        self.paused_until = self.paused_until.max(until);
        span
    }

    /// Suspends the machine with its monotonic clock.
    pub fn suspend(&mut self, now: Duration, until: Duration) {
        self.at = (until, self.monotonic(now));
        self.paused_until = self.paused_until.max(until);
        self.clocks_diverged = true;
    }

    /// The end of the current suspension, if any.
    pub fn paused_until(&self, now: Duration) -> Option<Duration> {
        (now < self.paused_until).then_some(self.paused_until)
    }

    /// The monotonic clock jumps.
    pub fn clock_gap(&mut self, now: Duration, gap: Duration) {
        let real = now;
        let clock = self.monotonic(now);
        if self.at.0 <= now {
            self.at = (real, clock + gap);
        } else {
            self.at.1 += gap;
        }
        self.gap += gap;
        self.clocks_diverged = true;
    }

    /// Changes the wall clock.
    pub fn wall_jump(&mut self, offset_ms: i64) {
        self.wall_offset_ms = offset_ms;
        self.clocks_diverged = true;
    }
}
