//! The faults: servers and agents that end, return without their data, or move.

use std::time::Duration;

use crate::pool::process;
use crate::pool::setup::Part;
use crate::pool::world::{Event, World};

/// How long a process is away.
pub const AWAY: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(8));

/// The time between two servers of a rolling restart.
const ROLLING: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));

/// After a loss of data, the next one waits until the cluster has replaced the server.
const REPLACED_AFTER: Duration = Duration::from_secs(30);

/// Injects a random fault.
pub fn inject_next(world: &mut World) {
    let machine = world.rng.place(world.machines.len());
    let roll = world.rng.below(100);
    match world.machines[machine].part {
        _ if world.machines[machine].process.is_none() => {}
        Part::Client if roll < 30 && others_run(world, machine) => {
            end(world, machine, "data of an agent deleted");
            let World { machines, rng, .. } = world;
            machines[machine].wipe(rng);
        }
        Part::Client | Part::Foreign => end(world, machine, "killed"),
        Part::Server { .. } | Part::Newcomer { .. } if roll < 40 && may_lose(world) => {
            world.rules.lost_at = Some(world.queue.now());
            end(world, machine, "data of a server deleted");
            wipe_server(world, machine);
        }
        Part::Server { .. } | Part::Newcomer { .. } if roll < 60 => move_server(world, machine),
        Part::Server { .. } | Part::Newcomer { .. } => end(world, machine, "killed"),
    }
}

/// Ends a process. It starts again soon.
fn end(world: &mut World, machine: usize, what: &'static str) {
    process::end(world, machine, what);
    world.stats.count_fault(what, false);
    let delay = world.rng.between(AWAY.0, AWAY.1);
    world.queue.after(delay, Event::Start(machine));
}

/// A server ends, and returns with its data at another address.
pub fn move_server(world: &mut World, machine: usize) {
    let addresses = world.machines.iter().map(|machine| machine.address);
    let address = addresses.max().unwrap_or_default() + 1;
    end(world, machine, "server moved");
    world.machines[machine].address = address;
}

/// A rolling restart begins, in which each server of the cluster gets another address. Returns the
/// time until the last one has ended.
pub fn move_all(world: &mut World) -> Duration {
    let pause = world.rng.between(ROLLING.0, ROLLING.1);
    let mut time = Duration::ZERO;
    for machine in 0..world.machines.len() {
        if world.machines[machine].is_own_server() {
            time += pause;
            world.queue.after(time, Event::Move(machine));
        }
    }
    time
}

fn others_run(world: &World, agent: usize) -> bool {
    let is_agent = |at: &usize| world.machines[*at].part == Part::Client;
    let mut others = (0..world.machines.len())
        .filter(|at| *at != agent)
        .filter(is_agent);
    others.all(|at| world.machines[at].process.is_some())
}

/// True if every server of the cluster works.
fn all_work(world: &World) -> bool {
    let is_own_server = |at: &usize| world.machines[*at].is_own_server();
    let works = |at| process::has_leader(world, at) && !world.machines[at].is_lost;
    (0..world.machines.len()).filter(is_own_server).all(works)
}

/// A server returns without its data. The first one of a cluster that grew may have no address to
/// join.
fn wipe_server(world: &mut World, machine: usize) {
    let World { machines, rng, .. } = world;
    let host = &mut machines[machine];
    host.wipe(rng);
    host.is_lost = host.expects_one() && rng.chance(500);
}

/// True if the cluster has at least three servers that work, and one may lose its data.
fn may_lose(world: &World) -> bool {
    let now = world.queue.now();
    let is_settled = world
        .rules
        .lost_at
        .is_none_or(|at| now >= at + REPLACED_AFTER);
    is_settled && all_work(world) && process::voters(world) > 2
}

/// All servers of the cluster but one lose their data, and return at once.
pub fn disaster(world: &mut World) {
    let leads = |at: &usize| {
        let host = &world.machines[*at];
        host.is_own_server() && !host.is_lost && process::leads(world, *at)
    };
    let survivor = (0..world.machines.len()).find(leads);
    world.rules.survivor = survivor;
    for machine in 0..world.machines.len() {
        if world.machines[machine].is_own_server() && Some(machine) != survivor {
            end(world, machine, "most data deleted");
            wipe_server(world, machine);
        }
    }
}
