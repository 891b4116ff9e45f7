//! A server's machine: its disk, its clocks, its suspensions, and the running time of its
//! processes.

use std::time::Duration;

use tribune_replica::cluster_identity::ClusterTag;
use tribune_storage::crash_disk::CrashDisk;

use crate::rng::Rng;
use crate::server::faults::{Fault, FaultTiming};
use crate::server::invariants::ServerRules;
use crate::server::invariants::lock::RunningTime;
use crate::server::process::state::Process;
use crate::server::setup::Setup;

/// A server: its machine, and the process if one is running.
#[derive(Debug)]
pub struct Server {
    pub disk: CrashDisk,
    pub host: Host,
    pub identity: Identity,
    pub process: Option<Box<Process>>,
    pub rules: ServerRules,
}

impl Server {
    /// The server with this number, without a process.
    pub fn new(seed: u64, number: usize, identity: Identity) -> Server {
        Server {
            disk: Rng::disk(seed, number),
            host: Host::default(),
            identity,
            process: None,
            rules: ServerRules::default(),
        }
    }

    /// True if it leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.access.role.get().is_leader)
    }

    /// True if it leads and a majority has confirmed that a short time ago.
    pub fn has_lease(&self, now: Duration) -> bool {
        let clock = self.host.clock(now);
        self.leads()
            && self
                .process
                .as_ref()
                .is_some_and(|process| process.access.role.get().lease_until > clock)
    }

    /// The last entry of the state that readers see; 0 without a process.
    pub fn published_at(&self) -> u64 {
        self.process
            .as_ref()
            .map_or(0, |process| process.published_at())
    }
}

/// The wall clock at the beginning of every world, in milliseconds since 1970.
const WALL_START_MS: i64 = 1_700_000_000_000;

/// The rate of a correct clock.
const RATE_RIGHT: u32 = 1000;

/// The machine without its disk.
#[derive(Debug)]
pub struct Host {
    /// Identifies the process. It changes at each start and end.
    pub epoch: u64,
    /// How long a sync takes on average while the disk is slow.
    pub slow_disk: Option<Duration>,
    /// If set, every sync takes exactly this long, instead of a random time.
    pub fixed_sync: Option<Duration>,
    /// True if the machine also loses power when the process dies at a call of the disk.
    pub dies_with_power: bool,
    /// Faults that wait for a snapshot or a batch to be written.
    pub waiting: Vec<(Fault, FaultTiming)>,
    /// The process is not started before this time.
    pub down_until: Duration,
    paused_until: Duration,
    wall_offset_ms: i64,
    /// The monotonic clock at the time `rated_at`, and its rate since then in thousandths.
    clock: Duration,
    rated_at: Duration,
    rate: u32,
    /// The start of the current process, on the monotonic clock.
    started: Duration,
    time: RunningTime,
    counted_until: Duration,
    running: bool,
}

impl Default for Host {
    fn default() -> Host {
        Host {
            epoch: 0,
            slow_disk: None,
            fixed_sync: None,
            dies_with_power: false,
            waiting: Vec::new(),
            down_until: Duration::ZERO,
            paused_until: Duration::ZERO,
            wall_offset_ms: 0,
            clock: Duration::ZERO,
            rated_at: Duration::ZERO,
            rate: RATE_RIGHT,
            started: Duration::ZERO,
            time: RunningTime::default(),
            counted_until: Duration::ZERO,
            running: false,
        }
    }
}

impl Host {
    /// A process starts.
    pub fn start(&mut self, now: Duration) {
        self.epoch += 1;
        self.started = self.monotonic(now);
        self.counted_until = now;
        self.running = true;
        self.paused_until = Duration::ZERO;
    }

    /// The process has ended.
    pub fn end(&mut self, now: Duration) {
        if self.paused_until(now).is_none() {
            self.count_running(now);
        }
        self.epoch += 1;
        self.running = false;
        self.paused_until = Duration::ZERO;
    }

    /// Counts the time up to now as running.
    pub fn count_running(&mut self, now: Duration) {
        if self.running && now >= self.paused_until {
            let passed = now.saturating_sub(self.counted_until.max(self.paused_until));
            self.time.running += passed * self.rate / RATE_RIGHT;
            self.counted_until = now;
        }
    }

    /// Suspends the process until a time.
    pub fn pause(&mut self, now: Duration, until: Duration) {
        self.count_running(now);
        self.time.gaps += 1;
        self.paused_until = self.paused_until.max(until);
    }

    /// The end of the current suspension, if any.
    pub fn paused_until(&self, now: Duration) -> Option<Duration> {
        (self.running && now < self.paused_until).then_some(self.paused_until)
    }

    /// The total running time of all processes so far, on this machine's clock.
    pub fn time(&self) -> RunningTime {
        self.time
    }

    fn monotonic(&self, now: Duration) -> Duration {
        self.clock + now.saturating_sub(self.rated_at) * self.rate / RATE_RIGHT
    }

    /// The monotonic clock of the process.
    pub fn clock(&self, now: Duration) -> Duration {
        self.monotonic(now).saturating_sub(self.started)
    }

    /// The virtual time in which the clock advances by `wait`.
    pub fn until(&self, wait: Duration) -> Duration {
        if self.rate == RATE_RIGHT {
            return wait;
        }
        wait * RATE_RIGHT / self.rate + Duration::from_micros(1)
    }

    /// The wall clock of the process.
    pub fn wall_ms(&self, now: Duration) -> u64 {
        let since = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
        u64::try_from(WALL_START_MS + since + self.wall_offset_ms).unwrap_or(0)
    }

    /// The monotonic clock jumps.
    pub fn clock_gap(&mut self, gap: Duration) {
        self.time.gaps += 1;
        self.clock += gap;
    }

    /// Changes the rate of the monotonic clock, in thousandths.
    pub fn clock_rate(&mut self, now: Duration, rate: u32) {
        if self.paused_until(now).is_none() {
            self.count_running(now);
        }
        self.clock = self.monotonic(now);
        self.rated_at = now;
        self.rate = rate;
    }

    /// Changes the wall clock.
    pub fn wall_jump(&mut self, offset_ms: i64) {
        self.wall_offset_ms = offset_ms;
    }
}

/// The identity of a server's data directory.
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    /// The Raft id. An empty directory gets a new one.
    pub raft_id: u64,
    /// The number in its name and its address.
    pub node: usize,
    /// The cluster of its data.
    pub cluster: ClusterTag,
    /// The number of servers that form a new cluster; 0 to wait for an existing one.
    pub bootstrap_expect: u32,
    /// The number of starts.
    pub boot_count: u64,
}

impl Identity {
    /// The identity of a new server with this number.
    pub fn new(setup: &Setup, number: usize, rng: &mut Rng) -> Identity {
        let joins_later = setup.bootstrap_expect == 1 && number > 0;
        let bootstrap_expect = if joins_later {
            0
        } else {
            setup.bootstrap_expect
        };
        Identity {
            raft_id: rng.any(),
            node: number,
            cluster: ClusterTag::Empty,
            bootstrap_expect,
            boot_count: 0,
        }
    }
}
