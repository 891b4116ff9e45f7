//! The process of a server. It runs the production code with events instead of threads.
//!
//! This module makes no decisions. It carries out each effect after a delay, and checks every
//! response against the rules before a client receives it.

pub mod answers;
pub mod config;
mod connections;
pub mod disk_thread;
mod download;
pub mod inbox;
pub mod life;
mod publish;
pub mod replica_thread;
pub mod requests;
mod snapshot;
pub mod start;
pub mod state;

use tribune_replica::blocking_reads::ServerAccess as _;

use crate::server::agents::serving;
use crate::server::event::ServerEvent;
use crate::server::invariants::{RuleResult, Violation, history, hold, members, pool};
use crate::server::machine::Server;
use crate::server::world::World;

/// Handles an event of the process.
pub fn happen(world: &mut World, server: usize, event: ServerEvent) -> RuleResult {
    let now = world.now();
    let Server {
        process,
        host,
        rules,
        ..
    } = &mut world.servers[server];
    if let Some(process) = process {
        process.access.now.set(host.clock(now));
        rules.resources.holds(&process.access)?;
        rules
            .wakeup
            .on_time(host.time().running, &process.access.view())?;
    }
    match event {
        ServerEvent::Arrive(request) => requests::arrive(world, server, request),
        ServerEvent::OfAgent(request) => serving::accept(world, server, *request)
            .map_or(Ok(()), |request| requests::arrive(world, server, request)),
        ServerEvent::Step => replica_thread::step(world, server),
        ServerEvent::Dial => connections::dial(world, server),
        ServerEvent::DiskDone => disk_thread::done(world, server),
        ServerEvent::DiskTimeout(round) => disk_thread::time_out(world, server, round),
        ServerEvent::Prefilled => disk_thread::prefilled(world, server),
        ServerEvent::Snapshot => snapshot::step(world, server),
        ServerEvent::SnapshotCall => snapshot::grant(world, server),
        ServerEvent::SnapshotPart => download::part(world, server),
        ServerEvent::Announce => publish::announce(world, server),
        ServerEvent::Park(request) => requests::park(world, server, request),
        ServerEvent::RoleTimeout(request) => requests::role_timeout(world, server, request),
        ServerEvent::WaitTimeout(request) => requests::wait_timeout(world, server, request),
    }
}

/// Checks that the members of the cluster are the servers that run, as far as these know.
///
/// # Errors
/// If they are not.
pub fn settled(world: &World) -> RuleResult {
    let running: Vec<u64> = world
        .servers
        .iter()
        .map(|server| server.identity.raft_id)
        .collect();
    for (number, server) in world.servers.iter().enumerate() {
        if let Some(process) = &server.process {
            members::settled(number, process.replica.members(), &running)?;
        }
    }
    Ok(())
}

/// Checks the final state, after a time without faults and requests.
///
/// # Errors
/// The first broken rule.
pub fn quiet(world: &mut World) -> RuleResult {
    settled(world)?;
    let leaders = world.servers.iter().filter(|server| server.leads()).count();
    hold(RECOVERS, leaders == 1, || {
        format!("{leaders} servers lead, long after the last fault")
    })?;
    for (number, server) in world.servers.iter().enumerate() {
        let Some(process) = &server.process else {
            let what = format!("server {number} does not run, long after the last fault");
            return Err(Violation {
                rule: RECOVERS,
                what,
            });
        };
        let view = process.access.view();
        history::same_state(&view, world.oracle.model().past.at(view.at().0))?;
        world.rules.acknowledged.quiet(view.at().0)?;
        server.rules.wakeup.quiet(&view)?;
        server.rules.index.again(&view)?;
        pool::quiet(world, &view)?;
    }
    world.rules.session.quiet()
}

/// The rule that a cluster works again after its faults.
pub const RECOVERS: &str = "a cluster recovers";
