//! Writes a snapshot on a real thread, which makes one disk call at a time in virtual time.

use std::time::Duration;

use tribune_replica::{Input, SnapshotOrder, boot};

use super::state::RunningSnapshot;
use super::{disk_thread, inbox, life};
use crate::server::event::ServerEvent;
use crate::server::faults::FaultTiming;
use crate::server::invariants::{RuleResult, Violation};
use crate::server::world::{World, start_operation};
use crate::stepped_disk::{SteppedDisk, ThreadEvent};

/// The usual number of disk calls for a snapshot.
const CALLS_USUAL: u32 = 8;

/// The speed at which a snapshot is written, in addition to the latency of each call.
const BYTES_PER_MILLISECOND: usize = 100_000;

/// Starts to write a snapshot.
pub fn start(world: &mut World, server: usize, order: SnapshotOrder) {
    let index = order.index;
    world.note("snapshot", index, format_args!("on {server} begins"));
    match SteppedDisk::start(world.servers[server].disk.clone(), move |disk| {
        boot::write_snapshot(disk, &order)
    }) {
        Ok(thread) => {
            if let Some(process) = &mut world.servers[server].process {
                process.snapshot = Some(RunningSnapshot { thread, index });
                world.servers[server].disk.state().is_writing_file = true;
            }
            let length = world.setup.snapshot_call * CALLS_USUAL;
            start_operation(world, server, FaultTiming::Snapshot, length);
            world.server_after(server, Duration::ZERO, ServerEvent::Snapshot);
        }
        Err(_) => inbox::send(
            world,
            server,
            Input::SnapshotFailed {
                is_disk_full: false,
            },
        ),
    }
}

/// Handles the next message of the thread.
pub fn step(world: &mut World, server: usize) -> RuleResult {
    let Some(snapshot) = world.servers[server]
        .process
        .as_ref()
        .and_then(|process| process.snapshot.as_ref())
    else {
        return Ok(());
    };
    let index = snapshot.index;
    let event = snapshot.thread.next();
    let handle = world.servers[server].disk.clone();
    if life::has_died(world, server, &handle) {
        return Ok(());
    }
    match event {
        Some(ThreadEvent::Call { bytes }) => {
            let millis = u32::try_from(bytes / BYTES_PER_MILLISECOND).unwrap_or(u32::MAX);
            let usual = world.servers[server]
                .host
                .slow_disk
                .unwrap_or(world.setup.snapshot_call);
            let latency = world.rng.latency.around(usual) + Duration::from_millis(1) * millis;
            world.server_after(server, latency, ServerEvent::SnapshotCall);
            Ok(())
        }
        Some(ThreadEvent::Done(Ok((input, _)))) => {
            end(world, server, index, input);
            Ok(())
        }
        Some(ThreadEvent::Done(Err(error))) => {
            disk_thread::exit(world, server, &error.to_string());
            Ok(())
        }
        None => Err(Violation {
            rule: "a snapshot ends",
            what: format!("that of {index} panicked"),
        }),
    }
}

/// Allows the next disk call of the thread.
pub fn grant(world: &mut World, server: usize) -> RuleResult {
    if let Some(snapshot) = world.servers[server]
        .process
        .as_ref()
        .and_then(|process| process.snapshot.as_ref())
    {
        snapshot.thread.grant();
    }
    step(world, server)
}

fn end(world: &mut World, server: usize, index: u64, input: Input) {
    let saved = matches!(input, Input::SnapshotSaved { .. });
    world.note(
        "snapshot",
        index,
        format_args!("on {server} ends, saved: {saved}"),
    );
    world.servers[server].disk.state().is_writing_file = false;
    world.stats.count("snapshots written", u64::from(saved));
    world.servers[server].rules.resources.snapshot_failed = !saved;
    if let Some(process) = &mut world.servers[server].process {
        process.snapshot = None;
    }
    inbox::send(world, server, input);
}
