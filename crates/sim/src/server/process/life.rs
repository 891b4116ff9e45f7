//! The end of processes, and the start of the next one with the production code for recovery.

use std::collections::BTreeMap;
use std::time::Duration;

use tribune_replica::Replica;
use tribune_replica::boot::{self, BootError};
use tribune_replica::requests::local::LocalServer;
use tribune_storage::crash_disk::CrashDisk;
use tribune_storage::{Disk as _, OpenError, RecoveredLog, Wal, WalOptions};

use super::connections::Connections;
use super::{DiskThread, Process, config, disk_thread, publish, replica_thread};
use crate::server::agents::requests;
use crate::server::invariants::{RuleResult, Violation, access, acknowledged};
use crate::server::world::{Event, ServerEvent, World};
use crate::server::{client, gossip};

/// The name under which starts are counted.
const STARTS: &str = "starts";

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

/// The time until a process is restarted after it ended, and after a power loss. Most processes of
/// a cluster start again at once.
const RESTART: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(3));
const RESTART_QUICK: Duration = Duration::from_millis(100);
const REBOOT: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(40));

/// The usual duration of a recovery.
const RECOVERY: Duration = Duration::from_millis(50);

/// The rate of processes that die during recovery.
const ENDS_IN_RECOVERY_PER_MILLE: u32 = 150;

/// The maximum number of disk calls before such a process dies.
const CALLS_OF_RECOVERY: u64 = 40;

/// Ends the process, if one is running, and schedules the next start.
pub fn crash(world: &mut World, server: usize, end: End, why: &str) {
    let now = world.now();
    world.note("end", server as u64, format_args!("{end:?}: {why}"));
    let busy = world.servers[server].process.as_ref().is_some_and(|process| process.disk.busy());
    if let Some(mut process) = world.servers[server].process.take() {
        if end == End::Clean && !busy {
            process.disk.close();
        } else if busy && end != End::Clean {
            let calls = disk_thread::calls_before_crash(world);
            world.servers[server].disk.state().faults.die_after_calls.get_or_insert(calls);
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
    world.rules.lock.restarted(server, world.servers[server].host.time());
    world.servers[server].rules.wakeup.restarted();
    client::machine_gone(world, server);
    requests::server_gone(world, server, end);
    let (low, high) = if end == End::PowerLoss { REBOOT } else { RESTART };
    let mut delay = world.rng.latency.between(low, high);
    if end != End::PowerLoss && world.servers.len() > 1 && world.rng.latency.chance(800) {
        delay = world.rng.latency.between(low, RESTART_QUICK);
    }
    let at = (now + delay).max(world.servers[server].host.down_until);
    world.queue.at(at, Event::Start(server));
}

/// Starts the server.
pub fn start(world: &mut World, server: usize) -> RuleResult {
    if world.servers[server].process.is_some() {
        return Ok(());
    }
    let now = world.now();
    world.servers[server].host.start(now);
    let may_end = world.faults_enabled && world.stats.counted(STARTS) > 0;
    if may_end && world.rng.nemesis.chance(ENDS_IN_RECOVERY_PER_MILLE) {
        let calls = u32::try_from(world.rng.nemesis.below(CALLS_OF_RECOVERY)).unwrap_or(0);
        world.servers[server].disk.state().faults.die_after_calls = Some(calls);
        world.servers[server].host.dies_with_power = world.rng.nemesis.chance(500);
    }
    let faults_before = faults_met(world, server);
    match try_start(world, server) {
        Ok((process, latency)) => {
            world.servers[server].disk.state().faults.die_after_calls = None;
            world.servers[server].process = Some(Box::new(process));
            world.stats.count(STARTS, 1);
            replica_thread::schedule(world, server, latency);
            gossip::start(world, server);
            if world.servers.len() > 1 {
                world.server_after(server, latency, ServerEvent::Dial);
            }
            Ok(())
        }
        Err(Failure::Rule(violation)) => Err(violation),
        Err(Failure::Start(why)) => {
            let dead = world.servers[server].disk.state().faults.dead;
            if dead {
                world.count_fault_of(server, "end within recovery");
            } else if faults_before == faults_met(world, server) {
                return Err(Violation { rule: "a server recovers", what: why });
            } else {
                world.count_fault_of(server, "start failed after a disk error");
            }
            let power = dead && world.servers[server].host.dies_with_power;
            crash(world, server, if power { End::PowerLoss } else { End::Kill }, &why);
            Ok(())
        }
    }
}

enum Failure {
    Rule(Violation),
    Start(String),
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Failure {
        Failure::Start(error.to_string())
    }
}

impl From<BootError> for Failure {
    fn from(error: BootError) -> Failure {
        Failure::Start(error.to_string())
    }
}

impl From<Violation> for Failure {
    fn from(violation: Violation) -> Failure {
        Failure::Rule(violation)
    }
}

/// The number of failed disk calls. A start that fails without one breaks a rule.
fn faults_met(world: &World, server: usize) -> u64 {
    let stats = world.servers[server].disk.state().stats;
    stats.read_errors + stats.write_errors + stats.sync_failures + stats.full
}

fn try_start(world: &mut World, server: usize) -> Result<(Process, Duration), Failure> {
    let now = world.now();
    let salt = world.rng.process.any();
    let options = WalOptions { salt, ..world.setup.log.clone() };
    let (wal, recovered) = Wal::open(world.servers[server].disk.clone(), options)?;
    let last = wal.last_index();
    note_recovery(world, server, &recovered, last);
    acknowledged::recovered(last, world.servers[server].rules.published)?;
    world.oracle.recover(server, last, &recovered.entries)?;
    world.servers[server].rules.resources.recovered(&recovered, world.setup.snapshot_entries)?;
    let clock = world.servers[server].host.clock(now);
    let config = config::of_replica(world, server);
    let replica = boot::boot(&world.servers[server].disk, recovered, config, clock)?;
    let view = replica.view().clone();
    world.servers[server].rules.index.again(&view)?;
    for at in world.oracle.model().at + 1..=view.at().0 {
        publish::commit(world, server, at)?;
    }
    if view.at().0 > 0 {
        world.rules.chain.seen(view.at().0, view.chain())?;
    }
    let latency = world.rng.latency.around(RECOVERY);
    Ok((process(replica, wal, world.setup.seed), latency))
}

/// The server with this Raft id.
pub fn server_of(world: &World, raft_id: u64) -> Option<usize> {
    world.servers.iter().position(|server| server.identity.raft_id == raft_id)
}

fn note_recovery(world: &mut World, server: usize, recovered: &RecoveredLog, last: u64) {
    let snapshot = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
    let text = format_args!("log ends at {last}, from a snapshot of {snapshot}");
    world.note("start", server as u64, text);
    if recovered.report.torn_tail.is_some() {
        world.count_fault_of(server, "recovery: torn end cut off");
    }
    if !recovered.report.damaged_snapshots.is_empty() {
        world.count_fault_of(server, "recovery: fell back to the older snapshot");
    }
}

fn process(replica: Replica, wal: Wal<CrashDisk>, seed: u64) -> Process {
    let mut access = LocalServer::new(replica.view().clone());
    access.acl = access::resolver(seed);
    Process {
        replica,
        disk: DiskThread::new(wal),
        snapshot: None,
        download: None,
        copied_from: None,
        access,
        reads: BTreeMap::new(),
        waiting_for_role: Vec::new(),
        connections: Connections::default(),
        inbox: Vec::new(),
        inbox_bytes: 0,
        step_at: None,
        stepped_at: None,
    }
}

/// The names and lengths of the files, for the report of a failure.
pub fn files(world: &World) -> Vec<(String, u64)> {
    let files = world.servers.iter().enumerate().flat_map(|(number, server)| {
        let names = server.disk.list().unwrap_or_default().into_iter();
        names.map(move |name| {
            (format!("{number}/{name}"), server.disk.len(&name).unwrap_or_default())
        })
    });
    files.collect()
}
