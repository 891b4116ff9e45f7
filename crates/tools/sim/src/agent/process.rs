//! The process of the agent. It uses events where production uses a task, a timer and a thread for
//! saves.

use std::time::Duration;

use tribune_agent_core::{AgentCore, Downtime, Input, Settings, read_registrations};
use tribune_sorted::SortedMap;

use super::desired::node;
use super::invariants::{RuleResult, Violation, reboot, restart};
use super::model::{Moment, Restart};
use super::process_state::{Agent, RunningProbe};
use super::world::{AgentEvent, Event, World};
use super::{client, effects, judge};

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The process is killed. The page cache remains.
    Kill,
    /// The machine loses power.
    PowerLoss,
    /// The process stops normally.
    Clean,
}

/// The time until a process is restarted after it ended, and after a power loss.
const RESTART: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(3));
const REBOOT: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(25));

/// The time until a process is restarted after a long stop, which is over a minute.
const LONG_STOP: (Duration, Duration) = (Duration::from_secs(55), Duration::from_secs(90));

/// The time from the start of a reboot until the machine's uptime starts to count.
const BOOT_TIME: Duration = Duration::from_secs(1);

/// The rates of stops that are long, of clean stops that are part of a reboot, and of power losses
/// that damage the heartbeat.
const LONG_STOPS_PER_MILLE: u32 = 100;
const CLEAN_REBOOTS_PER_MILLE: u32 = 200;
const DAMAGED_HEARTBEATS_PER_MILLE: u32 = 200;

/// The maximum number of disk calls in an interrupted save.
const CALLS_OF_SAVE: u64 = 7;

/// Ends the process, if one is running, and schedules the next start.
pub fn crash(world: &mut World, end: End, why: &str) -> RuleResult {
    world.note("end", world.host.epoch, format_args!("{end:?}: {why}"));
    if let Some(agent) = world.agent.take() {
        if end == End::Clean {
            stop(world, *agent);
        } else if let Some((save, _)) = agent.saving {
            let calls = u32::try_from(world.rng.nemesis.below(CALLS_OF_SAVE)).unwrap_or(0);
            world
                .disk
                .state()
                .faults
                .die_after_calls
                .get_or_insert(calls);
            // The save may fail at any call.
            let _ = save.write_to(&mut world.disk);
            world.count_fault("ended within a save");
        }
    }
    {
        let mut disk = world.disk.state();
        if end == End::PowerLoss {
            disk.power_loss();
        }
        disk.revive();
        disk.is_writing_file = false;
    }
    world.host.end();
    world.host.dies_with_power = false;
    super::cluster::agent_gone(world)?;
    client::agent_gone(world);
    let (low, high) = begin_downtime(world, end);
    let delay = world.rng.latency.between(low, high);
    world.queue.after(delay, Event::Start);
    Ok(())
}

/// Decides whether the machine reboots, and returns the range of the time until the next start.
fn begin_downtime(world: &mut World, end: End) -> (Duration, Duration) {
    if end == End::PowerLoss {
        if world.rng.nemesis.chance(DAMAGED_HEARTBEATS_PER_MILLE) {
            world.boot.heartbeat = None;
        }
        return begin_reboot(world);
    }
    if !world.host.faults_enabled {
        return RESTART;
    }
    if end == End::Clean && world.rng.nemesis.chance(CLEAN_REBOOTS_PER_MILLE) {
        world.count_fault("rebooted");
        return begin_reboot(world);
    }
    if world.rng.nemesis.chance(LONG_STOPS_PER_MILLE) {
        world.count_fault("stopped for a long time");
        return LONG_STOP;
    }
    RESTART
}

fn begin_reboot(world: &mut World) -> (Duration, Duration) {
    world.boot.up_at = world.now() + BOOT_TIME;
    world.boot.is_fresh = true;
    REBOOT
}

/// Stops the agent.
fn stop(world: &mut World, agent: Agent) {
    let saved = agent.saving.map(|(save, seq)| {
        save.write_to(&mut world.disk)?;
        world.model.is_saved(seq);
        Ok(())
    });
    let Some(save) = agent.core.stop(saved) else {
        return;
    };
    match save.write_to(&mut world.disk) {
        Ok(()) => world.model.is_saved(world.model.seq),
        Err(_) => world.count_fault("stopped without its last save"),
    }
}

/// Starts the agent.
pub fn start(world: &mut World) -> RuleResult {
    let now = world.now();
    if world.agent.is_some() || now < world.boot.up_at {
        return Ok(());
    }
    let downtime = world.boot.downtime(now);
    let clocks_diverged = world.host.clocks_diverged;
    let Ok(bytes) = read_registrations(&mut world.disk) else {
        world.count_fault("start failed after a disk error");
        return crash(world, End::Kill, "its file cannot be read");
    };
    world.host.start(now);
    let wall_ms_at_zero = world.host.wall_ms(now);
    let settings = settings(world, wall_ms_at_zero);
    let core =
        AgentCore::after_downtime(settings, &bytes, downtime).map_err(|error| Violation {
            rule: "an agent recovers",
            what: format!("of {} bytes: {error}", bytes.len()),
        })?;
    world.note(
        "start",
        world.host.epoch,
        format_args!("{downtime:?}, from {} bytes", bytes.len()),
    );
    world.stats.count("starts", 1);
    world.agent = Some(Box::new(Agent {
        core,
        wall_ms_at_zero,
        services: SortedMap::new(),
        checks: SortedMap::new(),
        probes: SortedMap::new(),
        saving: None,
        is_proposing: false,
        reading: None,
        said: SortedMap::new(),
        timer_at: None,
        timer: 0,
    }));
    // The model knows of every reboot, whatever the agent has concluded.
    let downtime = if world.boot.is_fresh {
        Downtime::Reboot
    } else {
        downtime
    };
    world.starting = Some(Restart {
        downtime,
        clocks_diverged,
    });
    step(world, Input::Tick)?;
    client::declare(world);
    Ok(())
}

fn settings(world: &mut World, wall_ms_at_zero: u64) -> Settings {
    let seed = world.rng.process.seed();
    let setup = &world.setup;
    Settings {
        server: setup.server,
        check_update_interval: setup.output_interval,
        sync_interval: setup.sync_interval,
        persist: true,
        wall_ms_at_zero,
        ..Settings::for_node(node(), seed)
    }
}

/// A probe is complete.
pub fn probed(world: &mut World, number: u64) -> RuleResult {
    let ended = world
        .agent
        .as_mut()
        .and_then(|agent| agent.probes.remove(&number));
    let Some(probing) = ended else { return Ok(()) };
    let input = Input::Probed(Box::new(probing.result.clone()));
    step_with(world, input, Some(&probing))
}

/// Passes an input to the agent and carries out the effects.
pub fn step(world: &mut World, input: Input) -> RuleResult {
    step_with(world, input, None)
}

fn step_with(world: &mut World, input: Input, mut probing: Option<&RunningProbe>) -> RuleResult {
    let mut next = Some(input);
    while let Some(input) = next.take() {
        let now = world.queue.now();
        if let Input::Suspended(span) = &input {
            world.host.report_gap(*span);
        }
        let mark = world.host.step(now);
        let Some(agent) = &world.agent else {
            return Ok(());
        };
        let moment = Moment {
            mark,
            wall_ms_at_zero: agent.wall_ms_at_zero,
        };
        let summary = judge::apply_input(world, &input, probing.take(), moment);
        let Some(agent) = &mut world.agent else {
            return Ok(());
        };
        let effects = agent.core.step(mark.clock, input);
        let effects = judge::shows(world, effects, &summary, moment)?;
        judge::after(world, &summary, moment)?;
        next = effects::perform(world, effects, moment)?;
    }
    // Production writes a heartbeat less often, but may do so after any step.
    if world
        .agent
        .as_ref()
        .is_some_and(|agent| agent.core.may_write_heartbeat())
    {
        world.boot.record_heartbeat(world.queue.now());
    }
    set_timer(world);
    Ok(())
}

/// Checks the restored state after the agent has published it.
pub fn came_back(world: &mut World, moment: Moment) -> RuleResult {
    let Some(start) = world.starting.take() else {
        return Ok(());
    };
    let Some(agent) = &world.agent else {
        return Ok(());
    };
    let shown = super::model::PublishedRows {
        services: &agent.services,
        checks: &agent.checks,
    };
    restart::came_back(&mut world.model, &shown, moment, start)?;
    if world.boot.is_fresh {
        world.boot.is_fresh = false;
        reboot::came_back(&world.model, &shown)?;
    }
    world.rules.zombie.restarted(&shown)
}

fn set_timer(world: &mut World) {
    let Some(agent) = &mut world.agent else {
        return;
    };
    let due = agent
        .core
        .next_deadline()
        .map(|clock| world.host.time_of(clock));
    if due == agent.timer_at && due.is_some_and(|due| due > world.queue.now()) {
        return;
    }
    agent.timer_at = due;
    agent.timer += 1;
    let epoch = world.host.epoch;
    let timer = agent.timer;
    if let Some(due) = due {
        world
            .queue
            .at(due, Event::Agent(epoch, AgentEvent::Timer(timer)));
    }
}

/// The timer is due.
pub fn ring(world: &mut World, timer: u64) -> RuleResult {
    match &mut world.agent {
        Some(agent) if agent.timer == timer => {
            agent.timer_at = None;
            step(world, Input::Tick)
        }
        _ => Ok(()),
    }
}

/// Sets the timer again after a clock has changed.
pub fn look_at_clock(world: &mut World) {
    if let Some(agent) = &mut world.agent {
        agent.timer_at = None;
    }
    set_timer(world);
}

/// The current save is complete.
pub fn saved(world: &mut World) -> RuleResult {
    let Some((save, seq)) = world.agent.as_mut().and_then(|agent| agent.saving.take()) else {
        return Ok(());
    };
    let result = save.write_to(&mut world.disk);
    let dead = {
        let mut disk = world.disk.state();
        disk.is_writing_file = false;
        disk.faults.dead
    };
    if dead {
        world.count_fault("ended within a save");
        let end = if world.host.dies_with_power {
            End::PowerLoss
        } else {
            End::Kill
        };
        return crash(world, end, "at a call");
    }
    match &result {
        Ok(()) => {
            world.model.is_saved(seq);
            world.rules.zombie.saved(seq, world.cluster.writes);
        }
        Err(_) => {
            world.clients.save_failed();
            world.count_fault("save failed");
        }
    }
    step(world, Input::Persisted(result))
}
