//! Carries out the agent's effects, each with a latency.

use std::time::Duration;

use tribune_agent_core::{Effect, Input, ProbeRequest, Save};

use super::invariants::{RuleResult, Violation, journal, result};
use super::model::Moment;
use super::process_state::RunningProbe;
use super::world::{AgentEvent, Event, World};
use super::{client, cluster, model, nemesis, targets};

/// The usual duration of a save.
const SAVE: Duration = Duration::from_millis(2);

/// The duration from which a save counts as slow.
const SAVE_SLOW: Duration = Duration::from_millis(300);

/// Carries out effects. Returns the next input if one follows at once.
///
/// # Errors
/// The first broken rule.
pub fn perform(
    world: &mut World,
    effects: Vec<Effect>,
    now: Moment,
) -> Result<Option<Input>, Violation> {
    let mut next = None;
    for effect in effects {
        match effect {
            Effect::Probe(request) => probe(world, *request, now)?,
            Effect::Propose(command) => {
                if let Some(agent) = &mut world.agent {
                    agent.is_proposing = true;
                }
                cluster::propose(world, *command);
            }
            Effect::ReadCatalog => {
                let snapshot = cluster::read(world);
                next = snapshot.map(|snapshot| Input::Catalog(Box::new(snapshot)));
            }
            Effect::Persist(save) => persist(world, save)?,
            Effect::Reply(request, result) => client::answered(world, request, result)?,
            Effect::Note(note) => world.note("note", 0, format_args!("{note:?}")),
            // No client of this world registers a check that follows another node.
            Effect::Publish(_) | Effect::Follow(..) => {}
        }
    }
    Ok(next)
}

fn probe(world: &mut World, request: ProbeRequest, now: Moment) -> RuleResult {
    world.targets.probes += 1;
    let number = world.targets.probes;
    let check = request.check.as_str();
    let incarnation = model::probing(&mut world.model, check, number);
    result::begins(incarnation.is_some(), check)?;
    let (result, takes) = targets::try_once(world, &request, number);
    world.note(
        "probe",
        number,
        format_args!("{check} finds {:?} in {takes:?}", result.status),
    );
    let probing = RunningProbe {
        result,
        incarnation: incarnation.unwrap_or(0),
        began: now.mark,
    };
    if let Some(agent) = &mut world.agent {
        agent.probes.insert(number, probing);
    }
    let epoch = world.host.epoch;
    world
        .queue
        .after(takes, Event::Agent(epoch, AgentEvent::Probed(number)));
    Ok(())
}

fn persist(world: &mut World, save: Save) -> RuleResult {
    let seq = world.model.seq;
    let Some(agent) = &mut world.agent else {
        return Ok(());
    };
    journal::begins(agent.saving.is_none())?;
    agent.saving = Some((save, seq));
    let mut latency = world.rng.latency.around(SAVE);
    if let Some(slow) = world.host.slow_disk {
        latency = world.rng.latency.around(slow);
    }
    if latency >= SAVE_SLOW {
        world.count_fault("slow disk");
    }
    world.disk.state().is_writing_file = true;
    nemesis::start_operation(world, latency);
    let epoch = world.host.epoch;
    world
        .queue
        .after(latency, Event::Agent(epoch, AgentEvent::Saved));
    Ok(())
}
