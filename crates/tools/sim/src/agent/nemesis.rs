//! The faults of the agent, its machine and its cluster, and their ends.

use std::time::Duration;

use super::cluster_state::WriteBehavior;
use super::invariants::RuleResult;
use super::process;
use super::process::End;
use super::setup::{Fault, LastingFault};
use super::world::{AgentEvent, Event, World};

/// All lasting faults.
const LASTING: [LastingFault; 5] = [
    LastingFault::WriteBehavior,
    LastingFault::Reads,
    LastingFault::Errors,
    LastingFault::Full,
    LastingFault::Slow,
];

/// The durations of faults and of suspensions.
const LASTS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(30));

/// How long a save takes on average while the disk is slow.
const SLOW_SAVE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// The rate of failing calls.
const ERRORS_PER_MILLION: u32 = 150_000;

/// The maximum free space when the disk is about to be full, in bytes.
const ROOM_LEFT_MAX: u64 = 4 << 10;

/// The process dies within so many calls of the disk.
const CALLS_MAX: u64 = 20;

/// The maximum jumps of the wall clock and of the monotonic clock.
const WALL_JUMP_MAX_MS: u64 = 2 * 24 * 3600 * 1000;
const CLOCK_GAP_MAX: Duration = Duration::from_secs(120);

/// The rate of faults that wait for a save.
const WAITS_PER_MILLE: u32 = 300;

/// Schedules the next fault.
pub fn schedule_next(world: &mut World) {
    let delay = world.rng.nemesis.around(world.setup.fault_every);
    world.queue.after(delay, Event::NextFault);
}

/// Injects a random fault, or lets it wait for a save.
pub fn inject_next(world: &mut World) -> RuleResult {
    schedule_next(world);
    if !world.host.faults_enabled {
        return Ok(());
    }
    let Some(fault) = world.rng.nemesis.pick(&world.setup.faults).copied() else {
        return Ok(());
    };
    if world.rng.nemesis.chance(WAITS_PER_MILLE) {
        world.host.waiting.push(fault);
        return Ok(());
    }
    inject(world, fault)
}

/// To be called when a save starts. Injects a waiting fault at a random time within `length`.
pub fn start_operation(world: &mut World, length: Duration) {
    if !world.host.faults_enabled {
        return;
    }
    if let Some(fault) = world.host.waiting.pop() {
        let delay = world.rng.nemesis.between(Duration::ZERO, length);
        world.queue.after(delay, Event::InjectFault(fault));
    }
}

/// Injects a fault.
pub fn inject(world: &mut World, fault: Fault) -> RuleResult {
    if !world.host.faults_enabled {
        return Ok(());
    }
    match fault {
        Fault::WritesLost => write_behavior(world, WriteBehavior::Loses),
        Fault::WritesRefused => write_behavior(world, WriteBehavior::Refuses),
        Fault::AnswersLost => write_behavior(world, WriteBehavior::Silent),
        Fault::WritesLate => write_behavior(world, WriteBehavior::Late),
        Fault::WritesSlow => write_behavior(world, WriteBehavior::Slow),
        Fault::ReadsSlow => {
            world.cluster.reads_slow = true;
            heal_after(world, LastingFault::Reads);
        }
        Fault::Kill => return end(world, End::Kill, "killed"),
        Fault::PowerLoss => return end(world, End::PowerLoss, "power lost"),
        Fault::CleanStop => return end(world, End::Clean, "stopped"),
        Fault::KillAtCall => arm(world, false),
        Fault::PowerLossAtCall => arm(world, true),
        Fault::ReadErrors | Fault::WriteErrors | Fault::SyncFailures => errors(world, fault),
        Fault::FullDisk => {
            let room = world.rng.nemesis.below(ROOM_LEFT_MAX);
            {
                let mut disk = world.disk.state();
                disk.faults.capacity_bytes = Some(disk.used_bytes() + room);
            }
            heal_after(world, LastingFault::Full);
        }
        Fault::SlowDisk => {
            let mean = world
                .rng
                .nemesis
                .around(SLOW_SAVE.1 / 4)
                .clamp(SLOW_SAVE.0, SLOW_SAVE.1);
            world.host.slow_disk = Some(mean);
            heal_after(world, LastingFault::Slow);
        }
        Fault::Pause | Fault::Suspend | Fault::SuspendReported => stand_still(world, fault),
        Fault::WallJump => {
            let jump = i64::try_from(world.rng.nemesis.below(WALL_JUMP_MAX_MS)).unwrap_or(0);
            let back = world.rng.nemesis.chance(500);
            world.host.wall_jump(if back { -jump } else { jump });
            world.count_fault("wall clock jumped");
        }
        Fault::ClockGap => {
            let gap = world
                .rng
                .nemesis
                .around(CLOCK_GAP_MAX / 6)
                .min(CLOCK_GAP_MAX);
            let now = world.now();
            world.host.clock_gap(now, gap);
            world.count_fault("monotonic clock jumped");
            process::look_at_clock(world);
        }
    }
    Ok(())
}

fn write_behavior(world: &mut World, write_behavior: WriteBehavior) {
    world.cluster.write_behavior = write_behavior;
    heal_after(world, LastingFault::WriteBehavior);
}

fn end(world: &mut World, end: End, name: &'static str) -> RuleResult {
    if world.agent.is_none() && end != End::PowerLoss {
        return Ok(());
    }
    world.count_fault(name);
    process::crash(world, end, name)
}

/// Lets the process die within the next calls of the disk.
fn arm(world: &mut World, power: bool) {
    if world.agent.is_none() {
        return;
    }
    let calls = u32::try_from(world.rng.nemesis.below(CALLS_MAX)).unwrap_or(0);
    world.host.dies_with_power = power;
    world.disk.state().faults.die_after_calls = Some(calls);
    world.count_fault(if power {
        "power lost at a call"
    } else {
        "killed at a call"
    });
}

fn stand_still(world: &mut World, fault: Fault) {
    let now = world.now();
    if world.agent.is_none() || world.host.paused_until(now).is_some() {
        return;
    }
    let length = world
        .rng
        .nemesis
        .around((PAUSE.0 + PAUSE.1) / 4)
        .clamp(PAUSE.0, PAUSE.1);
    let until = now + length;
    match fault {
        Fault::Suspend => {
            world.host.suspend(now, until);
            process::look_at_clock(world);
            world.count_fault("machine suspended with its clock");
        }
        Fault::SuspendReported => {
            let span = world.host.pause(now, until);
            let epoch = world.host.epoch;
            world
                .queue
                .at(until, Event::Agent(epoch, AgentEvent::Woken(span)));
            world.count_fault("machine suspended with a notification");
        }
        _ => {
            world.host.pause(now, until);
            world.count_fault("process paused");
        }
    }
}

fn errors(world: &mut World, fault: Fault) {
    {
        let mut disk = world.disk.state();
        match fault {
            Fault::ReadErrors => disk.faults.read_errors_per_million = ERRORS_PER_MILLION * 2,
            Fault::WriteErrors => disk.faults.write_errors_per_million = ERRORS_PER_MILLION,
            _ => disk.faults.sync_failures_per_million = ERRORS_PER_MILLION,
        }
    }
    heal_after(world, LastingFault::Errors);
}

fn heal_after(world: &mut World, fault: LastingFault) {
    let length = world.rng.nemesis.between(LASTS.0, LASTS.1);
    world.queue.after(length, Event::Heal(fault));
}

/// Ends a lasting fault.
pub fn heal(world: &mut World, fault: LastingFault) {
    let mut disk = world.disk.state();
    match fault {
        LastingFault::WriteBehavior => world.cluster.write_behavior = WriteBehavior::Well,
        LastingFault::Reads => world.cluster.reads_slow = false,
        LastingFault::Errors => {
            disk.faults.read_errors_per_million = 0;
            disk.faults.write_errors_per_million = 0;
            disk.faults.sync_failures_per_million = 0;
        }
        LastingFault::Full => disk.faults.capacity_bytes = None,
        LastingFault::Slow => world.host.slow_disk = None,
    }
}

/// Ends all faults and injects no others.
pub fn disable(world: &mut World) {
    world.host.faults_enabled = false;
    for fault in LASTING {
        heal(world, fault);
    }
    world.host.waiting.clear();
    // This ends a long stop, and has no effect on an agent that runs.
    world.queue.after(Duration::ZERO, Event::Start);
    world.disk.state().faults.die_after_calls = None;
}

/// Allows faults again.
pub fn enable(world: &mut World) {
    world.host.faults_enabled = true;
}
