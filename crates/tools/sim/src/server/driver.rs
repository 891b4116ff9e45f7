//! Runs a world through its phases, and passes each event to the part that handles it.

use std::time::Duration;

use crate::server::agents::requests;
use crate::server::event::Event;
use crate::server::faults::End;
use crate::server::invariants::{RuleResult, progress, wakeup};
use crate::server::process::start;
use crate::server::world::World;
use crate::server::{agents, client, gossip, nemesis, network, process, trouble};
use crate::simulated::Simulated;
use crate::stats::Stats;
use crate::trace::Trace;

/// The time without requests at the end of a world: enough for the longest session to expire, with
/// retries.
const QUIET: Duration = Duration::from_secs(90);

/// The maximum time until the cluster works again after the last fault.
const RECOVERED_AFTER: Duration = Duration::from_secs(60);

/// The same until the members of the cluster are the servers that run. The leader removes a server
/// only when it was gone for a minute.
const SETTLED_AFTER: Duration = Duration::from_secs(240);

/// The same after the end of a minority of its servers, and how long that is down.
const RECOVERED_AFTER_CRASH: Duration = Duration::from_secs(10);

const MINORITY_DOWN: Duration = Duration::from_secs(30);

/// How long one server is in trouble while the others work.
const TROUBLE: Duration = Duration::from_secs(30);

/// A cluster without faults has a leader with a lease within this time.
const LEASE_WITHIN: Duration = Duration::from_secs(1);

/// In this time, the leader compares the whole catalog with the gossip pool.
const COMPARED_AFTER: Duration = Duration::from_secs(70);

/// The time in which the cluster must do something.
const PROGRESS: Duration = Duration::from_secs(20);

impl Simulated for World {
    fn run(&mut self) -> RuleResult {
        let result = run_all(self);
        if self.servers.len() > 1 {
            self.stats.clustered = self.now();
        }
        result
    }

    fn now(&self) -> Duration {
        self.queue.now()
    }

    fn stats(&mut self) -> &mut Stats {
        &mut self.stats
    }

    fn trace(&mut self) -> &mut Trace {
        &mut self.trace
    }

    fn files(&self) -> Vec<(String, u64)> {
        process::life::files(self)
    }
}

/// Schedules the first events.
fn begin(world: &mut World) {
    for server in 0..world.servers.len() {
        let joins_later = world.servers[server].identity.bootstrap_expect == 0;
        let latest = if joins_later {
            world.setup.duration / 4
        } else {
            Duration::ZERO
        };
        let at = world.rng.nemesis.between(Duration::ZERO, latest);
        world.servers[server].host.down_until = at;
        world.queue.at(at, Event::Start(server));
    }
    client::begin(world);
    nemesis::schedule_next(world);
    agents::begin(world);
}

/// Runs the world to its end.
fn run_all(world: &mut World) -> RuleResult {
    begin(world);
    let end = world.setup.duration;
    run_until(world, end)?;
    nemesis::disable(world);
    run_until(world, end + RECOVERED_AFTER)?;
    while process::settled(world).is_err() && world.now() < end + SETTLED_AFTER {
        run_until(world, world.now() + PROGRESS)?;
    }
    process::settled(world)?;
    make_progress(world)?;
    endure_trouble(world)?;
    nemesis::stop_minority(world, MINORITY_DOWN);
    run_until(world, world.now() + RECOVERED_AFTER_CRASH)?;
    make_progress(world)?;
    client::retire(world);
    let calm = world.now() + QUIET;
    run_until(world, calm)?;
    process::quiet(world)?;
    // After a restart, the state must be the same.
    for server in 0..world.servers.len() {
        process::life::crash(world, server, End::Clean, "the end");
    }
    let compared = if world.agents.is_empty() {
        Duration::ZERO
    } else {
        COMPARED_AFTER
    };
    run_until(world, calm + RECOVERED_AFTER + compared)?;
    process::quiet(world)?;
    for server in &world.servers {
        let disk = server.disk.state();
        world.stats.disk(&disk.stats, &disk.stats_during);
    }
    Ok(())
}

/// Lets one server of several get into trouble, and then lets it recover.
fn endure_trouble(world: &mut World) -> RuleResult {
    if world.servers.len() < 3 || world.agents.is_empty() {
        return Ok(());
    }
    trouble::begin(world, TROUBLE);
    run_until(world, world.now() + TROUBLE)?;
    let now = world.now();
    let mut answered = std::mem::take(&mut world.rules.answered);
    let result = answered.end(now, client::pending(world));
    world.rules.answered = answered;
    result?;
    nemesis::heal_all(world);
    run_until(world, now + RECOVERED_AFTER)
}

/// Lets the cluster work for a while without new faults.
fn make_progress(world: &mut World) -> RuleResult {
    let before = world.stats.acknowledged();
    let due = client::due_waits(world);
    run_until(world, world.now() + PROGRESS)?;
    let done = world.stats.acknowledged() - before;
    wakeup::reached(due.iter().find_map(|request| world.clients.op(*request)))?;
    // One late heartbeat interrupts a lease for a moment.
    let end = world.now() + LEASE_WITHIN;
    let mut has_lease = false;
    while !has_lease && world.now() < end {
        let now = world.now();
        has_lease = world.servers.iter().any(|server| server.has_lease(now));
        run_until(world, now + LEASE_WITHIN / 10)?;
    }
    let tried =
        PROGRESS.as_micros() * world.setup.clients as u128 / world.setup.think.as_micros().max(1);
    progress::works(has_lease, tried, done)
}

fn run_until(world: &mut World, end: Duration) -> RuleResult {
    while let Some(event) = world.queue.pop() {
        happen(world, event)?;
        if world.now() >= end {
            break;
        }
    }
    Ok(())
}

fn happen(world: &mut World, event: Event) -> RuleResult {
    match event {
        Event::Server {
            server,
            epoch,
            event,
        } => {
            let now = world.now();
            let host = &mut world.servers[server].host;
            if epoch != host.epoch {
                return Ok(());
            }
            if let Some(until) = host.paused_until(now) {
                world.queue.at(
                    until,
                    Event::Server {
                        server,
                        epoch,
                        event,
                    },
                );
                return Ok(());
            }
            host.count_running(now);
            process::happen(world, server, event)
        }
        Event::Gossip {
            machine,
            epoch,
            event,
        } => gossip::happen(world, machine, epoch, event),
        Event::Agent {
            agent,
            epoch,
            event,
        } => requests::happen(world, agent, epoch, event),
        Event::StartAgent(agent) => {
            if world.faults_enabled {
                agents::start(world, agent);
            }
            Ok(())
        }
        Event::AgentFault => {
            agents::inject_next(world);
            Ok(())
        }
        Event::Start(server) => start::start(world, server),
        Event::Deliver { from, to, bytes } => network::deliver(world, from, to, &bytes),
        Event::Client(who) => {
            client::step(world, who);
            Ok(())
        }
        Event::GiveUp(request) => {
            client::give_up(world, request);
            Ok(())
        }
        Event::NextFault => {
            nemesis::inject_next(world);
            nemesis::schedule_next(world);
            Ok(())
        }
        Event::Heal(server, fault) => {
            nemesis::heal(world, server, fault);
            Ok(())
        }
        Event::InjectFault(server, fault) => {
            nemesis::inject(world, server, fault);
            Ok(())
        }
        Event::HealNetwork(fault) => {
            network::heal(world, Some(fault));
            Ok(())
        }
        Event::Flap {
            fault,
            server,
            left,
        } => {
            network::flap(world, fault, server, left);
            Ok(())
        }
    }
}
