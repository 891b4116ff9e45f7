//! Runs an agent's world, and passes each event to the part that handles it. Storms with faults and
//! requests alternate with calms. At the end of each calm, the catalog must have converged.

use std::time::Duration;

use tribune_agent_core::{Input, WriteResult};
use tribune_storage::Disk as _;

use crate::agent::desired::PORTS;
use crate::agent::invariants::{
    RuleResult, Violation, converges, critical_time, removal_time, result,
};
use crate::agent::process::End;
use crate::agent::world::{AgentEvent, Event, World};
use crate::agent::{client, cluster, cluster_state, external_writers, nemesis, process, targets};
use crate::simulated::Simulated;
use crate::stats::Stats;
use crate::trace::Trace;

/// How much longer than one and a half intervals the output of a check may be missing in the
/// catalog.
const OUTPUT_SLACK: Duration = Duration::from_secs(10);

/// The maximum number and duration of waits for a pending write at the end of a calm.
const WRITES_AWAITED_MAX: u32 = 50;

const WRITE_AWAITED: Duration = Duration::from_millis(20);

/// How often the world searches for overdue events.
const AUDIT: Duration = Duration::from_secs(2);

/// The length of a calm, in addition to the agent's intervals: enough for the longest suspension,
/// restart, retry and late write.
const CALM: Duration = Duration::from_secs(100);

impl Simulated for World {
    fn run(&mut self) -> RuleResult {
        run_all(self)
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
        let names = self.disk.list().unwrap_or_default();
        names
            .into_iter()
            .map(|name| (name.clone(), self.disk.len(&name).unwrap_or(0)))
            .collect()
    }
}

/// Schedules the first events.
fn begin(world: &mut World) {
    external_writers::begin(world);
    world.queue.at(Duration::ZERO, Event::Start);
    client::begin(world);
    for at in 0..PORTS.len() {
        targets::change(world, at);
    }
    nemesis::schedule_next(world);
    world.queue.after(AUDIT, Event::Audit);
}

fn run_all(world: &mut World) -> RuleResult {
    begin(world);
    let storm = world.setup.storm;
    let sync = world.setup.sync_interval;
    let calm = CALM + sync * 5 / 2 + world.setup.output_interval * 2;
    while world.now() < world.setup.duration {
        nemesis::enable(world);
        run_until(world, world.now() + storm)?;
        nemesis::disable(world);
        run_until(world, world.now() + calm)?;
        quiet(world)?;
    }
    // After a restart, the catalog must converge again.
    process::crash(world, End::Clean, "the end")?;
    run_until(world, world.now() + calm)?;
    quiet(world)?;
    let (all, during) = {
        let disk = world.disk.state();
        (disk.stats, disk.stats_during)
    };
    world.stats.disk(&all, &during);
    Ok(())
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

/// Checks the catalog at the end of a calm.
fn quiet(world: &mut World) -> RuleResult {
    for _ in 0..WRITES_AWAITED_MAX {
        // If a check has just changed, wait for the write.
        if world.agent.as_ref().is_none_or(|agent| !agent.is_proposing) {
            break;
        }
        run_until(world, world.now() + WRITE_AWAITED)?;
    }
    let Some(agent) = &world.agent else {
        let what = format!(
            "no agent runs at {:?}, long after the last fault",
            world.now()
        );
        return Err(Violation {
            rule: "an agent recovers",
            what,
        });
    };
    let wait = world.setup.output_interval * 3 / 2 + OUTPUT_SLACK;
    let since = world.now().saturating_sub(wait);
    let recent = |id: &str, output: &str| agent.said_since(id, output, since);
    converges::quiet(agent, &world.cluster, world.setup.server, recent)?;
    world.stats.count("checks after a calm", 1);
    Ok(())
}

/// Checks that nothing is overdue.
fn audit(world: &mut World) -> RuleResult {
    world.queue.after(AUDIT, Event::Audit);
    let Some(now) = world
        .host
        .look(world.now())
        .filter(|_| world.agent.is_some())
    else {
        return Ok(());
    };
    for check in world.model.checks.values() {
        result::rests(check, &now)?;
        critical_time::overdue(check, &now)?;
        removal_time::silent(check, &now)?;
    }
    Ok(())
}

fn happen(world: &mut World, event: Event) -> RuleResult {
    match event {
        Event::Agent(epoch, event) => {
            if epoch != world.host.epoch {
                return Ok(());
            }
            if let Some(until) = world.host.paused_until(world.now()) {
                world.queue.at(until, Event::Agent(epoch, event));
                return Ok(());
            }
            agent_happens(world, event)
        }
        Event::Start => process::start(world),
        Event::Apply => cluster::apply(world),
        Event::Client(who) => {
            client::step(world, who);
            Ok(())
        }
        Event::GiveUp(request) => {
            client::give_up(world, request);
            Ok(())
        }
        Event::ExternalWrite => {
            external_writers::step(world);
            Ok(())
        }
        Event::Server => {
            external_writers::server(world);
            Ok(())
        }
        Event::Target(at) => {
            targets::change(world, at);
            Ok(())
        }
        Event::NextFault => nemesis::inject_next(world),
        Event::InjectFault(fault) => nemesis::inject(world, fault),
        Event::Heal(fault) => {
            nemesis::heal(world, fault);
            Ok(())
        }
        Event::Audit => audit(world),
    }
}

fn agent_happens(world: &mut World, event: AgentEvent) -> RuleResult {
    match event {
        AgentEvent::Timer(timer) => process::ring(world, timer),
        AgentEvent::Request(request) => match client::request_of(world, request) {
            Some(ask) => process::step(world, Input::Request(request, Box::new(ask))),
            None => Ok(()),
        },
        AgentEvent::Probed(number) => process::probed(world, number),
        AgentEvent::Reported(result) => {
            if result == WriteResult::Failed {
                world.clients.write_failed();
            }
            if let Some(agent) = &mut world.agent {
                agent.is_proposing = false;
            }
            process::step(world, Input::Proposed(result))
        }
        AgentEvent::CatalogRead => {
            let view = world.agent.as_mut().and_then(|agent| agent.reading.take());
            match view {
                Some(view) => {
                    let snapshot = cluster_state::snapshot(&view);
                    process::step(world, Input::Catalog(Box::new(snapshot)))
                }
                None => Ok(()),
            }
        }
        AgentEvent::Saved => process::saved(world),
        AgentEvent::Woken(span) => process::step(world, Input::Suspended(span)),
    }
}
