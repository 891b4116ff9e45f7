//! Starts a process with the production code for recovery.

use std::collections::BTreeMap;
use std::time::Duration;

use tribune_replica::blocking_reads::local::LocalServer;
use tribune_replica::boot::BootError;
use tribune_replica::{Replica, boot};
use tribune_storage::crash_disk::CrashDisk;
use tribune_storage::{OpenError, RecoveredLog, Wal, WalOptions};

use crate::server::event::ServerEvent;
use crate::server::faults::End;
use crate::server::gossip;
use crate::server::invariants::{RuleResult, Violation, access, acknowledged};
use crate::server::process::life::crash;
use crate::server::process::state::{Connections, DiskThread, Process};
use crate::server::process::{config, inbox, publish};
use crate::server::world::World;

/// The name under which starts are counted.
const STARTS: &str = "starts";

/// The usual duration of a recovery.
const RECOVERY: Duration = Duration::from_millis(50);

/// The rate of processes that die during recovery.
const ENDS_IN_RECOVERY_PER_MILLE: u32 = 150;

/// The maximum number of disk calls before such a process dies.
const CALLS_OF_RECOVERY: u64 = 40;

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
            inbox::schedule(world, server, latency);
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
                return Err(Violation {
                    rule: "a server recovers",
                    what: why,
                });
            } else {
                world.count_fault_of(server, "start failed after a disk error");
            }
            let power = dead && world.servers[server].host.dies_with_power;
            crash(
                world,
                server,
                if power { End::PowerLoss } else { End::Kill },
                &why,
            );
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
    let options = WalOptions {
        salt,
        ..world.setup.log.clone()
    };
    let (wal, recovered) = Wal::open(world.servers[server].disk.clone(), options)?;
    let last = wal.last_index();
    note_recovery(world, server, &recovered, last);
    acknowledged::recovered(last, world.servers[server].rules.published)?;
    world.oracle.recover(server, last, &recovered.entries)?;
    world.servers[server]
        .rules
        .resources
        .recovered(&recovered, world.setup.snapshot_entries)?;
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

fn note_recovery(world: &mut World, server: usize, recovered: &RecoveredLog, last: u64) {
    let snapshot = recovered
        .snapshot
        .as_ref()
        .map_or(0, |(meta, _)| meta.index);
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
