//! The faults of the servers and their machines, and their ends.

use std::time::Duration;

use crate::server::event::Event;
use crate::server::faults::{End, Fault, FaultTiming, LastingFault, NetworkFault};
use crate::server::machine::Server;
use crate::server::process::life;
use crate::server::world::World;
use crate::server::{agents, lost_data, network};

const LASTING_FAULTS: [LastingFault; 4] = [
    LastingFault::Errors,
    LastingFault::Full,
    LastingFault::Slow,
    LastingFault::ClockRate,
];

/// How long each fault lasts.
const ERRORS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(8));
const FULL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(40));
const SLOW: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(20));
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(45));

/// How long a sync takes on average while the disk is slow.
const SLOW_SYNC: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(2));

/// The same while it completes almost nothing.
const STALLED_SYNC: Duration = Duration::from_secs(10);

/// The rates of wrong clocks, in thousandths, and how long they last.
const CLOCK_RATES: [u32; 4] = [900, 980, 1020, 1100];
const CLOCK_RATE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));

/// The rate of faults that strike the leader, in addition to those by chance.
const STRIKES_LEADER_PER_MILLE: u32 = 300;

/// How often the leaders before and after the end of all servers are isolated, and how long the
/// first one is at most. After that, it would know.
const ISOLATES_LEADERS_PER_MILLE: u32 = 600;
const ISOLATED_MAX: Duration = Duration::from_millis(500);

/// The rate of failing calls.
const ERRORS_PER_MILLION: u32 = 40_000;

/// The maximum free space when the disk is about to be full, in bytes.
const ROOM_LEFT_MAX: u64 = 256 << 10;

/// The process dies within so many calls of the disk.
const CALLS_MAX: u64 = 60;

/// The maximum jumps of the wall clock and of the monotonic clock.
const WALL_JUMP_MAX_MS: u64 = 2 * 24 * 3600 * 1000;
const CLOCK_GAP_MAX: Duration = Duration::from_secs(600);

/// The rates of faults that wait for a snapshot and for a batch.
const WAITS_FOR_SNAPSHOT_PER_MILLE: u64 = 250;
const WAITS_FOR_BATCH_PER_MILLE: u64 = 350;

/// The rate of faults that follow the one before soon, and the mean time between the two.
const SOON_PER_MILLE: u32 = 300;
const SOON: Duration = Duration::from_millis(500);

/// Servers that start together form a cluster within this time.
const FORMED_AFTER: Duration = Duration::from_secs(2);

/// Schedules the next fault.
pub fn schedule_next(world: &mut World) {
    world.faults_enabled = true;
    let several = world.servers.len() > 1;
    let is_soon = several && world.rng.nemesis.chance(SOON_PER_MILLE);
    let mean = if is_soon {
        SOON
    } else {
        world.setup.fault_every
    };
    let delay = world.rng.nemesis.around(mean);
    if world.now() + delay < world.setup.duration {
        world.queue.after(delay, Event::NextFault);
    }
}

/// Injects a random fault, or lets it wait for a snapshot or a batch.
pub fn inject_next(world: &mut World) {
    if world.setup.may_begin_twice() && world.now() < FORMED_AFTER {
        return;
    }
    let Some(fault) = world.rng.nemesis.pick(&world.setup.faults).copied() else {
        return;
    };
    let roll = world.rng.nemesis.below(1000);
    let within = if roll < WAITS_FOR_SNAPSHOT_PER_MILLE {
        FaultTiming::Snapshot
    } else if roll < WAITS_FOR_SNAPSHOT_PER_MILLE + WAITS_FOR_BATCH_PER_MILLE {
        FaultTiming::Batch
    } else {
        FaultTiming::Anything
    };
    let server = victim(world);
    match within {
        FaultTiming::Anything => inject(world, server, fault),
        FaultTiming::Snapshot | FaultTiming::Batch | FaultTiming::Vote => {
            world.servers[server].host.waiting.push((fault, within));
        }
    }
}

/// Chooses the server for a fault.
fn victim(world: &mut World) -> usize {
    if world.servers.len() == 1 {
        return 0;
    }
    let any = world.rng.nemesis.place(world.servers.len());
    let strikes_leader = world.rng.nemesis.chance(STRIKES_LEADER_PER_MILLE);
    world.leader().filter(|_| strikes_leader).unwrap_or(any)
}

/// Injects a fault of a server, or of all.
pub fn inject(world: &mut World, server: usize, fault: Fault) {
    match fault {
        Fault::Kill => end(world, server, End::Kill, "killed"),
        Fault::PowerLoss => end(world, server, End::PowerLoss, "power lost"),
        Fault::CleanStop => end(world, server, End::Clean, "stopped"),
        Fault::KillAtCall => arm(world, server, false),
        Fault::PowerLossAtCall => arm(world, server, true),
        Fault::EndOfAll => end_all(world, server),
        Fault::KillAfterVote => {
            world.servers[server]
                .host
                .waiting
                .push((Fault::Kill, FaultTiming::Vote));
        }
        Fault::LostData => lost_data::inject(world, server),
        Fault::Pause => pause(world, server),
        Fault::ReadErrors | Fault::WriteErrors | Fault::SyncFailures => {
            errors(world, server, fault);
        }
        Fault::FullDisk => full(world, server),
        Fault::SlowDisk => {
            let mean = world
                .rng
                .nemesis
                .around(SLOW_SYNC.1 / 4)
                .clamp(SLOW_SYNC.0, SLOW_SYNC.1);
            slow(world, server, mean);
        }
        Fault::StalledDisk => slow(world, server, STALLED_SYNC),
        Fault::ClockRate => {
            let rate = world
                .rng
                .nemesis
                .pick(&CLOCK_RATES)
                .copied()
                .unwrap_or(1000);
            let now = world.now();
            world.servers[server].host.clock_rate(now, rate);
            world.count_fault("clock runs too fast or slowly");
            let length = world.rng.nemesis.between(CLOCK_RATE.0, CLOCK_RATE.1);
            heal_after(world, server, length, LastingFault::ClockRate);
        }
        Fault::Network(fault) => network::inject(world, fault),
        Fault::WallJump => {
            let jump = i64::try_from(world.rng.nemesis.below(WALL_JUMP_MAX_MS)).unwrap_or(0);
            let back = world.rng.nemesis.chance(500);
            world.servers[server]
                .host
                .wall_jump(if back { -jump } else { jump });
            world.count_fault("wall clock jumped");
        }
        Fault::ClockGap => {
            let gap = world
                .rng
                .nemesis
                .around(CLOCK_GAP_MAX / 4)
                .min(CLOCK_GAP_MAX);
            world.servers[server].host.clock_gap(gap);
            world.count_fault("monotonic clock jumped");
        }
    }
}

fn end(world: &mut World, server: usize, end: End, name: &'static str) {
    if world.servers[server].process.is_some() || end == End::PowerLoss {
        world.count_fault_of(server, name);
        life::crash(world, server, end, name);
    }
}

/// Ends all servers. Often the leader is isolated before, so that only it has its last entries, and
/// then the next leader directly after its election.
fn end_all(world: &mut World, server: usize) {
    let is_isolated = world.network.isolates_next_leader;
    if !is_isolated && world.rng.nemesis.chance(ISOLATES_LEADERS_PER_MILLE) {
        network::inject(world, NetworkFault::IsolatedLeader);
        world.network.isolates_next_leader = true;
        let delay = world.rng.nemesis.between(Duration::ZERO, ISOLATED_MAX);
        world
            .queue
            .after(delay, Event::InjectFault(server, Fault::EndOfAll));
        return;
    }
    network::heal(world, None);
    let power = !is_isolated && world.rng.nemesis.chance(500);
    let how = if power { End::PowerLoss } else { End::Kill };
    world.count_fault("all servers ended at once");
    (0..world.servers.len()).for_each(|server| life::crash(world, server, how, "with all"));
}

/// Lets the process die within the next calls of the disk.
fn arm(world: &mut World, server: usize, power: bool) {
    let Server {
        process,
        host,
        disk,
        ..
    } = &mut world.servers[server];
    if process.is_none() {
        return;
    }
    let calls = u32::try_from(world.rng.nemesis.below(CALLS_MAX)).unwrap_or(0);
    host.dies_with_power = power;
    disk.state().faults.die_after_calls = Some(calls);
    world.count_fault_of(
        server,
        if power {
            "power lost at a call"
        } else {
            "killed at a call"
        },
    );
}

fn pause(world: &mut World, server: usize) {
    let now = world.now();
    let Server { process, host, .. } = &mut world.servers[server];
    if process.is_none() || host.paused_until(now).is_some() {
        return;
    }
    let length = world
        .rng
        .nemesis
        .around((PAUSE.0 + PAUSE.1) / 6)
        .clamp(PAUSE.0, PAUSE.1);
    host.pause(now, now + length);
    world.count_fault_of(server, "process paused");
}

fn errors(world: &mut World, server: usize, fault: Fault) {
    {
        let mut disk = world.servers[server].disk.state();
        match fault {
            Fault::ReadErrors => disk.faults.read_errors_per_million = ERRORS_PER_MILLION * 4,
            Fault::WriteErrors => disk.faults.write_errors_per_million = ERRORS_PER_MILLION,
            _ => disk.faults.sync_failures_per_million = ERRORS_PER_MILLION,
        }
    }
    let length = world.rng.nemesis.between(ERRORS.0, ERRORS.1);
    heal_after(world, server, length, LastingFault::Errors);
}

fn full(world: &mut World, server: usize) {
    let room = world.rng.nemesis.below(ROOM_LEFT_MAX);
    {
        let mut disk = world.servers[server].disk.state();
        disk.faults.capacity_bytes = Some(disk.used_bytes() + room);
    }
    let length = world.rng.nemesis.between(FULL.0, FULL.1);
    heal_after(world, server, length, LastingFault::Full);
}

fn slow(world: &mut World, server: usize, mean: Duration) {
    world.servers[server].host.slow_disk = Some(mean);
    let length = world.rng.nemesis.between(SLOW.0, SLOW.1);
    heal_after(world, server, length, LastingFault::Slow);
}

fn heal_after(world: &mut World, server: usize, length: Duration, fault: LastingFault) {
    world.queue.after(length, Event::Heal(server, fault));
}

/// Ends a lasting fault.
pub fn heal(world: &mut World, server: usize, fault: LastingFault) {
    let now = world.now();
    let Server { disk, host, .. } = &mut world.servers[server];
    let mut disk = disk.state();
    match fault {
        LastingFault::Errors => {
            disk.faults.read_errors_per_million = 0;
            disk.faults.write_errors_per_million = 0;
            disk.faults.sync_failures_per_million = 0;
        }
        LastingFault::Full => disk.faults.capacity_bytes = None,
        LastingFault::Slow => {
            host.slow_disk = None;
            host.fixed_sync = None;
        }
        LastingFault::ClockRate => host.clock_rate(now, 1000),
    }
}

/// Ends some servers, but not a majority, and starts them again after a time.
pub fn stop_minority(world: &mut World, time: Duration) {
    let servers = world.servers.len();
    let until = world.now() + time;
    let first = world.rng.nemesis.place(servers);
    for server in (0..(servers - 1) / 2).map(|next| (first + next) % servers) {
        world.servers[server].host.down_until = until;
        life::crash(world, server, End::Kill, "with a minority");
    }
}

/// Ends all faults and injects no others.
pub fn disable(world: &mut World) {
    world.faults_enabled = false;
    heal_all(world);
    for server in &world.servers {
        server.disk.state().faults.die_after_calls = None;
    }
    agents::settle(world);
}

/// Ends all lasting faults.
pub fn heal_all(world: &mut World) {
    network::heal(world, None);
    for server in 0..world.servers.len() {
        LASTING_FAULTS
            .into_iter()
            .for_each(|fault| heal(world, server, fault));
    }
}
