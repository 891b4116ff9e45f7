//! Ends a process, and schedules the start of the next one.

use std::time::Duration;

use tribune_storage::Disk as _;
use tribune_storage::crash_disk::CrashDisk;

use crate::server::agents::requests;
use crate::server::client;
use crate::server::event::Event;
use crate::server::faults::End;
use crate::server::world::World;

/// The time until a process is restarted after it ended, and after a power loss. Most processes of
/// a cluster start again at once.
const RESTART: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(3));
const RESTART_QUICK: Duration = Duration::from_millis(100);
const REBOOT: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(40));

/// Ends the process, if one is running, and schedules the next start.
pub fn crash(world: &mut World, server: usize, end: End, why: &str) {
    let now = world.now();
    world.note("end", server as u64, format_args!("{end:?}: {why}"));
    let busy = world.servers[server]
        .process
        .as_ref()
        .is_some_and(|process| process.disk.busy());
    if let Some(mut process) = world.servers[server].process.take() {
        if end == End::Clean && !busy {
            process.disk.close();
        } else if busy && end != End::Clean {
            let calls = calls_before_crash(world);
            world.servers[server]
                .disk
                .state()
                .faults
                .die_after_calls
                .get_or_insert(calls);
            process.disk.interrupt();
        }
        world.servers[server].rules.resources.snapshot_failed |= process.snapshot.is_some();
        // This drops the handle of the snapshot's thread, which then ends.
        drop(process);
    }
    world.nodes[server] = None;
    {
        let mut disk = world.servers[server].disk.state();
        if end == End::PowerLoss {
            disk.power_loss();
        }
        disk.revive();
        disk.is_writing_file = false;
    }
    world.servers[server].host.end(now);
    world.servers[server].host.dies_with_power = false;
    world
        .rules
        .lock
        .restarted(server, world.servers[server].host.time());
    world.servers[server].rules.wakeup.restarted();
    client::machine_gone(world, server);
    requests::server_gone(world, server, end);
    let (low, high) = if end == End::PowerLoss {
        REBOOT
    } else {
        RESTART
    };
    let mut delay = world.rng.latency.between(low, high);
    if end != End::PowerLoss && world.servers.len() > 1 && world.rng.latency.chance(800) {
        delay = world.rng.latency.between(low, RESTART_QUICK);
    }
    let at = (now + delay).max(world.servers[server].host.down_until);
    world.queue.at(at, Event::Start(server));
}

/// The names and lengths of the files, for the report of a failure.
pub fn files(world: &World) -> Vec<(String, u64)> {
    let files = world
        .servers
        .iter()
        .enumerate()
        .flat_map(|(number, server)| {
            let names = server.disk.list().unwrap_or_default().into_iter();
            names.map(move |name| {
                (
                    format!("{number}/{name}"),
                    server.disk.len(&name).unwrap_or_default(),
                )
            })
        });
    files.collect()
}

/// True if the process has died at a call of the disk. Also ends the process then.
pub fn has_died(world: &mut World, server: usize, disk: &CrashDisk) -> bool {
    let dead = disk.state().faults.dead;
    if dead {
        let end = if world.servers[server].host.dies_with_power {
            End::PowerLoss
        } else {
            End::Kill
        };
        crash(world, server, end, "at a call");
    }
    dead
}

/// The number of disk calls before a crash during a job.
pub fn calls_before_crash(world: &mut World) -> u32 {
    let calls = world.rng.nemesis.pick(&CALLS_OF_JOB).copied().unwrap_or(1);
    u32::try_from(world.rng.nemesis.below(calls)).unwrap_or(0)
}

/// The number of disk calls in a job: a few as a rule, more if it changes files.
const CALLS_OF_JOB: [u64; 4] = [3, 3, 3, 12];
