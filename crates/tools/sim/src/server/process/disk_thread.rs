//! The disk's thread. It runs one job at a time, each with a latency.

use std::time::Duration;

use tribune_replica::Input;
use tribune_storage::crash_disk::CrashDisk;
use tribune_storage::{AppendError, LogJob, LogOutput, LogWriter};

use super::inbox;
use crate::server::event::ServerEvent;
use crate::server::faults::{End, FaultTiming};
use crate::server::invariants::{RuleResult, Violation};
use crate::server::process::life;
use crate::server::world::{World, start_operation};

/// The usual duration of a sync.
const SYNC_USUAL: Duration = Duration::from_micros(400);

/// The usual duration of a prefill.
const PREFILL_USUAL: Duration = Duration::from_millis(3);

/// The duration from which a sync counts as slow.
const SYNC_SLOW: Duration = Duration::from_millis(300);

/// The longest call of a slow disk. The disk recovers with its current call.
const CALL_MAX: Duration = Duration::from_secs(60);

/// Sends a job to the thread.
pub fn send(world: &mut World, server: usize, job: LogJob) {
    let Some(process) = &mut world.servers[server].process else {
        return;
    };
    process.disk.jobs.push_back(job);
    if process.disk.jobs.len() == 1 {
        begin(world, server);
    }
}

fn begin(world: &mut World, server: usize) {
    let mut latency = world.rng.latency.around(SYNC_USUAL);
    if let Some(slow) = world.servers[server].host.slow_disk {
        latency = world.rng.latency.around(slow).min(CALL_MAX);
    }
    latency = world.servers[server].host.fixed_sync.unwrap_or(latency);
    if latency >= SYNC_SLOW {
        world.count_fault_of(server, "slow disk");
    }
    start_operation(world, server, FaultTiming::Batch, latency);
    world.server_after(server, latency, ServerEvent::DiskDone);
}

/// The current job is complete.
pub fn done(world: &mut World, server: usize) -> RuleResult {
    let Some(process) = &mut world.servers[server].process else {
        return Ok(());
    };
    let Some(job) = process.disk.jobs.pop_front() else {
        return Ok(());
    };
    drive(world, server, |writer, now, emit| {
        writer.run(job, now, emit)
    })?;
    if world.servers[server]
        .process
        .as_ref()
        .is_some_and(|process| process.disk.busy())
    {
        begin(world, server);
    }
    Ok(())
}

/// No job arrived within the time that the log waits.
pub fn time_out(world: &mut World, server: usize, round: u64) -> RuleResult {
    let Some(process) = &world.servers[server].process else {
        return Ok(());
    };
    if process.disk.round != round || process.disk.busy() {
        return Ok(());
    }
    drive(world, server, |writer, now, emit| {
        writer.time_out(now, emit)
    })
}

/// A prefill is complete.
pub fn prefilled(world: &mut World, server: usize) -> RuleResult {
    let mut disk = world.servers[server].disk.clone();
    let Some(process) = &mut world.servers[server].process else {
        return Ok(());
    };
    let Some(plan) = process.disk.prefill.take() else {
        return Ok(());
    };
    let filled = plan.run(&mut disk);
    drive(world, server, |writer, now, emit| {
        writer.prefilled(filled, now, emit)
    })
}

type Emit<'a> = &'a mut dyn FnMut(LogOutput);

/// Calls the log writer and carries out its outputs.
fn drive(
    world: &mut World,
    server: usize,
    act: impl FnOnce(&mut LogWriter<CrashDisk>, Duration, Emit<'_>) -> Result<(), AppendError>,
) -> RuleResult {
    let now = world.servers[server].host.clock(world.now());
    let Some(process) = &mut world.servers[server].process else {
        return Ok(());
    };
    let mut outputs = Vec::new();
    let result = act(&mut process.disk.writer, now, &mut |output| {
        outputs.push(output)
    });
    process.disk.round += 1;
    let round = process.disk.round;
    let wait = process.disk.writer.wait_max();
    let handle = world.servers[server].disk.clone();
    if life::has_died(world, server, &handle) {
        return Ok(());
    }
    for output in outputs {
        match output {
            LogOutput::Event(event) => inbox::send(world, server, Input::Log(event)),
            LogOutput::Prefill(plan) => {
                let latency = world.servers[server]
                    .host
                    .slow_disk
                    .unwrap_or(PREFILL_USUAL);
                if let Some(process) = &mut world.servers[server].process {
                    process.disk.prefill = Some(plan);
                }
                world.server_after(server, latency, ServerEvent::Prefilled);
            }
            LogOutput::Failed { task, error } => {
                world.note("disk", round, format_args!("could not {task}: {error}"));
            }
        }
    }
    match result {
        Ok(()) => {
            if let Some(wait) = wait {
                world.server_after(server, wait, ServerEvent::DiskTimeout(round));
            }
            Ok(())
        }
        Err(AppendError::Refused { reason }) => Err(Violation {
            rule: "the log takes every batch",
            what: reason,
        }),
        Err(error) => {
            exit(world, server, &error.to_string());
            Ok(())
        }
    }
}

/// The process stops because earlier writes may be lost. The machine restarts it.
pub fn exit(world: &mut World, server: usize, why: &str) {
    world.note("exit", 0, format_args!("{why}"));
    world.count_fault_of(server, "process stopped after a disk error");
    life::crash(world, server, End::Kill, "its disk failed");
}
