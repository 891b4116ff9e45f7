//! The catalog agrees with the gossip pool: after a calm, each agent that runs has a passing check
//! `serfHealth`, one that was killed a critical one or no node, and one that has left no node.
//! Without faults, no agent is taken for failed while it runs.

use std::time::Duration;

use tribune_state::View;
use tribune_state::catalog::{CheckStatus, SERF_HEALTH};

use super::{RuleResult, hold};
use crate::server::addresses;
use crate::server::agents::state::Presence;
use crate::server::setup::{Machine, NODE};
use crate::server::world::World;

const RULE: &str = "the catalog agrees with the pool";

/// The effects of faults, and of the end of a process, are over after this time.
const SETTLED_AFTER: Duration = Duration::from_secs(60);

/// A process takes another one for failed.
pub fn failed(world: &World, observer: Machine, name: &str) -> RuleResult {
    let now = world.now();
    let runs_long = |machine: Machine| {
        let since = world.nodes[machine].as_ref().map(|node| node.since);
        since.is_some_and(|since| since + SETTLED_AFTER <= now)
    };
    let is_calm = !world.faults_enabled
        && now >= world.setup.duration + SETTLED_AFTER
        && world.rules.answered.is_calm(now, SETTLED_AFTER);
    let mut others = (0..world.nodes.len()).filter(|other| addresses::name(world, *other) == name);
    let is_false = is_calm && runs_long(observer) && others.any(runs_long);
    hold("no agent fails without a fault", !is_false, || {
        format!(
            "{} takes {name} for failed",
            addresses::name(world, observer)
        )
    })
}

/// Compares the catalog in the state of a server with the agents, after a time without faults.
pub fn quiet(world: &World, view: &View) -> RuleResult {
    if world.agents.is_empty() {
        return Ok(());
    }
    let presence = |machine: Machine| match machine.checked_sub(world.servers.len()) {
        Some(agent) => world.agents[agent].presence,
        None => Presence::Running,
    };
    let known: Vec<(String, Presence)> = (0..world.nodes.len())
        .map(|machine| (addresses::name(world, machine), presence(machine)))
        .collect();
    let health = |name: &str| view.catalog().check(&name.into(), &SERF_HEALTH.into());
    for (name, presence) in &known {
        let health = health(name).map(|check| &check.status);
        let is_right = match presence {
            Presence::Running => health == Some(&CheckStatus::Passing),
            Presence::Gone => health != Some(&CheckStatus::Passing),
            Presence::Left => view.catalog().node(&name.as_str().into()).is_none(),
        };
        hold(RULE, is_right, || {
            format!("{name} is {presence:?}, and its health {health:?}")
        })?;
    }
    // Servers that were replaced.
    for node in view.catalog().all_nodes().map(|row| row.node.as_str()) {
        let is_known = node == NODE || known.iter().any(|(name, _)| name == node);
        let is_alive = health(node).is_some_and(|check| check.status == CheckStatus::Passing);
        hold(RULE, is_known || !is_alive, || {
            format!("{node} is gone, and its health passes")
        })?;
    }
    Ok(())
}
