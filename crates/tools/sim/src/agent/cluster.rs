//! The cluster as the agent sees it: a log of writes, the real state, and answers that may be late
//! or lost.

use std::time::Duration;

use tribune_agent_core::{CatalogSnapshot, WriteResult};
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::catalog::CatalogCommand;
use tribune_state::{Command, Outcome};

use super::cluster_state::{Write, WriteBehavior, Writer, snapshot};
use super::desired::NODE;
use super::external_writers;
use super::invariants::RuleResult;
use super::invariants::foreign::Foreign;
use super::world::{AgentEvent, Event, World};

/// The usual duration of a write, and that in a slow cluster.
const USUAL: Duration = Duration::from_millis(4);
const SLOW: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// The time until the agent gives up a write without an answer.
const GIVEN_UP: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(10));

/// How much later such a write is applied.
const LATE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(12));

/// The rate of affected writes while the cluster has a fault.
const BADLY_PER_MILLE: u32 = 700;

/// The duration of a slow read.
const SLOW_READ: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(8));

fn enters(world: &mut World, latency: Duration, command: CatalogCommand, by: Writer) -> Duration {
    let at = (world.queue.now() + latency).max(world.cluster.done_at);
    world.cluster.done_at = at;
    world.cluster.log.push_back(Write { at, command, by });
    world.queue.at(at, Event::Apply);
    at
}

/// Adds a write of an external writer.
pub fn write_external(world: &mut World, command: CatalogCommand) {
    let latency = world.rng.latency.around(USUAL);
    enters(world, latency, command, Writer::ExternalWrite);
}

/// Adds a write of the agent.
pub fn propose(world: &mut World, command: Command) {
    let Command::Catalog(command) = command else {
        return;
    };
    world.cluster.writes += 1;
    let number = world.cluster.writes;
    let epoch = world.host.epoch;
    let write_behavior = match world.cluster.write_behavior {
        WriteBehavior::Slow => WriteBehavior::Slow,
        write_behavior if world.rng.latency.chance(BADLY_PER_MILLE) => write_behavior,
        _ => WriteBehavior::Well,
    };
    let rng = &mut world.rng.latency;
    let usual = rng.around(USUAL);
    let give_up = rng.between(GIVEN_UP.0, GIVEN_UP.1);
    let by = |reports| Writer::Agent {
        number,
        epoch,
        reports,
    };
    let report = |world: &mut World, delay| {
        let event = AgentEvent::Reported(WriteResult::Failed);
        world.queue.after(delay, Event::Agent(epoch, event));
    };
    match write_behavior {
        WriteBehavior::Well => drop(enters(world, usual, command, by(true))),
        WriteBehavior::Slow => {
            let latency = world.rng.latency.between(SLOW.0, SLOW.1);
            enters(world, latency, command, by(true));
            world.count_fault("write slow");
        }
        WriteBehavior::Loses => {
            world.count_fault("write lost");
            report(world, give_up);
        }
        WriteBehavior::Refuses => {
            world.count_fault("write refused");
            report(world, usual);
        }
        WriteBehavior::Silent => {
            world.count_fault("write done, answer lost");
            let at = enters(world, usual, command, by(false));
            let after = at.saturating_sub(world.queue.now());
            report(world, after + give_up);
        }
        WriteBehavior::Late => {
            world.count_fault("write given up, done later");
            let late = world.rng.latency.between(LATE.0, LATE.1);
            enters(world, give_up + late, command, by(false));
            report(world, give_up);
        }
    }
}

/// Applies the next write in the log.
pub fn apply(world: &mut World) -> RuleResult {
    let now = world.queue.now();
    if world.cluster.log.front().is_none_or(|write| write.at > now) {
        return Ok(());
    }
    let Some(write) = world.cluster.log.pop_front() else {
        return Ok(());
    };
    done(world, write)
}

fn done(world: &mut World, write: Write) -> RuleResult {
    let server = world.setup.server;
    remember_tags(&mut world.cluster.tags, &write.command);
    match write.by {
        Writer::ExternalWrite => {
            for item in external_writers::items_of(&write.command, &world.cluster) {
                world.cluster.external_changes.insert(item, world.model.seq);
            }
            world.note("write_external", 0, format_args!("{:?}", write.command));
            world.cluster.apply(write.command);
            world.cluster.foreign = Foreign::of(&world.cluster.view(), server);
            Ok(())
        }
        Writer::Agent {
            number,
            epoch,
            reports,
        } => {
            let before = world.cluster.services_now();
            world.note("apply", number, format_args!("{:?}", write.command));
            let outcome = world.cluster.apply(write.command);
            let view = world.cluster.view();
            world.cluster.foreign.untouched(&view, server)?;
            let after = world.cluster.services_now();
            let came: Vec<String> = after.difference(&before).cloned().collect();
            world.rules.zombie.written(number, &came)?;
            let taken = match outcome {
                Outcome::Refused(_) => WriteResult::Failed,
                _ => WriteResult::Written,
            };
            if reports {
                let delay = world.rng.latency.around(USUAL / 8);
                let event = AgentEvent::Reported(taken);
                world.queue.after(delay, Event::Agent(epoch, event));
            }
            world.stats.count("writes of the agent", 1);
            Ok(())
        }
    }
}

fn remember_tags(tags: &mut SortedMap<String, SortedSet<Vec<String>>>, command: &CatalogCommand) {
    match command {
        CatalogCommand::Register(register) if register.node.node.as_str() == NODE => {
            if let Some(service) = &register.service {
                let all = tags.entry(service.id.to_string()).or_default();
                all.insert(service.tags.as_deref().unwrap_or_default().to_vec());
            }
        }
        CatalogCommand::Batch(all) => all.iter().for_each(|one| remember_tags(tags, one)),
        _ => {}
    }
}

/// The agent has died. Its pending writes may be applied or lost.
pub fn agent_gone(world: &mut World) -> RuleResult {
    let log = std::mem::take(&mut world.cluster.log);
    for write in log {
        let is_agents = matches!(write.by, Writer::Agent { .. });
        if !is_agents {
            world.cluster.log.push_back(write);
        } else if world.rng.latency.chance(500) {
            world.count_fault("write under way at the end, done");
            done(world, write)?;
        } else {
            world.count_fault("write under way at the end, lost");
        }
    }
    Ok(())
}

/// Reads the catalog for the agent. Returns the rows if the read is not slow.
pub fn read(world: &mut World) -> Option<CatalogSnapshot> {
    let view = world.cluster.view();
    if !world.cluster.reads_slow {
        return Some(snapshot(&view));
    }
    let delay = world.rng.latency.between(SLOW_READ.0, SLOW_READ.1);
    world.count_fault("read slow, with old data");
    let epoch = world.host.epoch;
    if let Some(agent) = &mut world.agent {
        agent.reading = Some(view);
    }
    world
        .queue
        .after(delay, Event::Agent(epoch, AgentEvent::CatalogRead));
    None
}
