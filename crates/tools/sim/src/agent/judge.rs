//! Compares the published state with the model after each step, and passes the observations to the
//! rules.

use tribune_agent_core::{Change, Effect, Input, Note};
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::catalog::CheckStatus;

use super::client::state::ExpectedResult;
use super::desired::{Desired, Kind};
use super::invariants::{RuleResult, Violation, critical_time, removal_time, result};
use super::model::{Expected, Item, Moment, ProbeOutcome, shows_check, shows_service};
use super::process_state::RunningProbe;
use super::world::World;
use super::{model, process};

/// The effect of an input on the model.
#[derive(Debug, Default)]
pub struct InputSummary {
    /// The check whose probe failed, if the result counts.
    failed: Option<String>,
}

/// Applies an input to the model.
pub fn apply_input(
    world: &mut World,
    input: &Input,
    probing: Option<&RunningProbe>,
    now: Moment,
) -> InputSummary {
    world.model.touched.clear();
    let mut summary = InputSummary::default();
    match (input, probing) {
        (Input::Request(request, _), _) => {
            let Some(op) = world.clients.op_mut(*request) else {
                return summary;
            };
            let expected = world.model.requested(&op.desired, now);
            op.arrived = Some(ExpectedResult {
                seq: world.model.seq,
                expected,
                wrote: expected == Expected::Done
                    && !matches!(op.desired, Desired::Declare(_))
                    && world.model.wrote(),
                items: world.model.touched.clone(),
            });
            match &op.desired {
                Desired::Register { service, .. } => world.rules.zombie.registers(&service.id),
                Desired::Declare(services) => {
                    services
                        .iter()
                        .for_each(|service| world.rules.zombie.registers(&service.id));
                }
                _ => {}
            }
        }
        (Input::Probed(result), Some(probing)) => {
            let found = ProbeOutcome {
                check: result.check.as_str(),
                incarnation: probing.incarnation,
                began: probing.began,
                status: &result.status,
                output: &result.output,
            };
            let counts = model::found(&mut world.model, &found, now);
            let failed = !matches!(result.status, CheckStatus::Passing | CheckStatus::Warning);
            if counts && failed {
                summary.failed = Some(result.check.to_string());
            }
            if counts {
                world.stats.done("result: of a probe");
            } else {
                world.stats.count("results of older registrations", 1);
            }
        }
        _ => {}
    }
    summary
}

/// Checks the published changes: each must match the model, or have a cause that depends only on
/// time. Returns the other effects.
///
/// # Errors
/// The first broken rule.
pub fn shows(
    world: &mut World,
    effects: Vec<Effect>,
    summary: &InputSummary,
    now: Moment,
) -> Result<Vec<Effect>, Violation> {
    let mut changed = SortedSet::new();
    let mut removed = SortedMap::new();
    let mut rest = Vec::new();
    for effect in effects {
        match effect {
            Effect::Publish(changes) => {
                changes
                    .into_iter()
                    .for_each(|change| show(world, change, &mut changed));
            }
            Effect::Note(Note::ServiceRemoved { service, check, .. }) => {
                removed.insert(service.to_string(), check.to_string());
            }
            other => rest.push(other),
        }
    }
    process::came_back(world, now)?;
    for item in &changed {
        if let Item::Service(id) = item {
            service(world, id, removed.get(id), summary, now)?;
        }
    }
    for item in &changed {
        if let Item::Check(id) = item {
            check(world, id, now)?;
        }
    }
    Ok(rest)
}

fn show(world: &mut World, change: Change, changed: &mut SortedSet<Item>) {
    let now = world.queue.now();
    let Some(agent) = &mut world.agent else {
        return;
    };
    match change {
        Change::Service(id, row) => {
            match row {
                Some(row) => agent.services.insert(id.to_string(), row),
                None => agent.services.remove(id.as_str()),
            };
            changed.insert(Item::Service(id.to_string()));
        }
        Change::Check(id, row) => {
            match row {
                Some(row) => {
                    agent.says(id.as_str(), &row.output, now);
                    agent.checks.insert(id.to_string(), row)
                }
                None => agent.checks.remove(id.as_str()),
            };
            changed.insert(Item::Check(id.to_string()));
        }
    }
}

fn service(
    world: &mut World,
    id: &str,
    removed_for: Option<&String>,
    summary: &InputSummary,
    now: Moment,
) -> RuleResult {
    let Some(agent) = &world.agent else {
        return Ok(());
    };
    match (agent.services.get(id), world.model.services.get(id)) {
        (None, None) => Ok(()),
        (None, Some(_)) => {
            let check = removed_for.and_then(|check| world.model.checks.get(check));
            let failed =
                check.is_some_and(|check| summary.failed.as_ref() == Some(&check.desired.id));
            removal_time::removed(id, check, failed, now.mark)?;
            world.model.seq += 1;
            world.model.remove_service(id);
            world.stats.done("removal: for a critical check");
            world.rules.zombie.removed(id, world.model.seq);
            Ok(())
        }
        (Some(_), None) => Err(super::invariants::zombie::shown(id)),
        (Some(row), Some(expected)) if shows_service(expected, row) => Ok(()),
        (Some(row), Some(expected)) => {
            let tags = row.tags.as_deref().unwrap_or_default().to_vec();
            let mut with_tags = expected.clone();
            with_tags.desired.tags.clone_from(&tags);
            let is_from_catalog = expected.desired.tag_override
                && shows_service(&with_tags, row)
                && world.cluster.had_tags(id, &tags);
            if !is_from_catalog {
                return Err(result::invented(&format!(
                    "service {id} is shown as {row:?}, not {expected:?}"
                )));
            }
            world.model.take_tags(id, tags);
            world.stats.count("tags taken from the catalog", 1);
            Ok(())
        }
    }
}

fn check(world: &mut World, id: &str, now: Moment) -> RuleResult {
    let Some(agent) = &world.agent else {
        return Ok(());
    };
    let (row, expected) = match (agent.checks.get(id), world.model.checks.get_mut(id)) {
        (None, None) => return Ok(()),
        (None, Some(expected)) => {
            return Err(result::lost(&format!("{expected:?} is not shown any more")));
        }
        (Some(_), None) => return Err(super::invariants::zombie::shown(id)),
        (Some(row), Some(expected)) => (row, expected),
    };
    let status = row.status.clone();
    if !shows_check(expected, row) {
        return Err(result::invented(&format!(
            "{row:?} is shown, not {expected:?}"
        )));
    }
    if matches!(expected.desired.kind, Kind::Alias(_)) {
        return Ok(());
    }
    let expired = critical_time::says_expired(&status, &row.output);
    if !expected.candidates.is_empty() {
        let again = expired.then(|| {
            world.model.seq += 1;
            world.model.seq
        });
        if model::came_back_as(expected, &status, &row.output, again, now) {
            return Ok(());
        }
    }
    if expected.candidates.is_empty()
        && (&expected.status, &expected.output) == (&status, &row.output)
    {
        return Ok(());
    }
    if !matches!(expected.desired.kind, Kind::Ttl(_)) || !expired {
        return Err(result::invented(&format!(
            "{row:?} is shown, not {expected:?}"
        )));
    }
    critical_time::expired(expected, now.mark)?;
    expected
        .states
        .extend(std::mem::take(&mut expected.candidates));
    let output = row.output.clone();
    model::expired(&mut world.model, id, &output, now);
    world.stats.count("expired TTL checks", 1);
    Ok(())
}

/// Checks the state after a step: the published rows that the input concerns, alias checks and
/// overdue removals.
pub fn after(world: &mut World, summary: &InputSummary, now: Moment) -> RuleResult {
    let Some(agent) = &world.agent else {
        return Ok(());
    };
    for item in &world.model.touched {
        match item {
            Item::Service(id) => {
                let row = agent.services.get(id);
                let expected = world.model.services.get(id);
                let same = match (row, expected) {
                    (Some(row), Some(expected)) => shows_service(expected, row),
                    (row, expected) => row.is_some() == expected.is_some(),
                };
                result::shown(same, || format!("{expected:?} is shown as {row:?}"))?;
            }
            Item::Check(id) => {
                let row = agent.checks.get(id);
                let expected = world.model.checks.get(id);
                let same = match (row, expected) {
                    (Some(row), Some(expected)) => {
                        let follows = matches!(expected.desired.kind, Kind::Alias(_));
                        shows_check(expected, row)
                            && (follows
                                || row.status == expected.status && row.output == expected.output)
                    }
                    (row, expected) => row.is_some() == expected.is_some(),
                };
                result::shown(same, || format!("{expected:?} is shown as {row:?}"))?;
            }
        }
    }
    followers(world, now)?;
    match summary
        .failed
        .as_ref()
        .and_then(|id| world.model.checks.get(id))
    {
        Some(check) => removal_time::failed(check, now.mark),
        None => Ok(()),
    }
}

/// Checks that alias checks have the status of their service.
fn followers(world: &mut World, now: Moment) -> RuleResult {
    let Some(agent) = &world.agent else {
        return Ok(());
    };
    let follows = |kind: &Kind| match kind {
        Kind::Alias(target) => Some(target.clone()),
        _ => None,
    };
    let all = world.model.checks.iter();
    let all: Vec<(String, String)> = all
        .filter_map(|(id, check)| Some((id.clone(), follows(&check.desired.kind)?)))
        .collect();
    for (id, target) in all {
        let expected = world.model.alias_status(&target);
        let row = agent.checks.get(&id);
        let same = row.is_some_and(|row| row.status == expected);
        result::shown(same, || {
            format!("{id} follows {target}, {expected:?}: {row:?}")
        })?;
        let seq = world.model.seq;
        if let Some(check) = world.model.checks.get_mut(&id) {
            check.candidates.clear();
            let output = row.map(|row| row.output.clone()).unwrap_or_default();
            if check.set(expected, &output) {
                check.keep(seq, now);
                check.changed = seq;
            }
        }
    }
    Ok(())
}
