//! The rules, each of which looks at the facts and returns what it finds.
//!
//! Invariant: a rule is independent of all others. It cannot see or change their findings, so the
//! order of [`RULES`] does not matter. To add a rule, write such a function and list it there.
//!
//! Rules may divide the facts between them. `outcomes::agents` takes the failing activities that
//! `outcomes::requests`, `clocks` and `mesh::proxies` do not claim.

mod catalog;
mod clocks;
mod configuration;
mod consul_agents;
mod cut_off;
mod evidence;
mod federation;
mod mesh;
mod outcomes;
mod servers;
mod upkeep;

pub use self::catalog::notable_checks;
pub(crate) use self::catalog::{
    CatalogHealth, failing_since_ms, has_never_passed, is_flapping, of_check,
};
pub use self::clocks::{DECIDING_SERVERS_MIN, next_clock_offset_s};
pub use self::configuration::failed_rollouts;
pub(crate) use self::evidence::Evidence;
pub(crate) use self::outcomes::agents::of_cut_off_agent;
pub(crate) use self::upkeep::certificates::{day_of, expiring};
use crate::access::Viewer;
use crate::balancers;
use crate::facts::Facts;
use crate::finding::Finding;
use crate::memory::History;

#[derive(Clone, Copy)]
pub struct Rule(fn(&Evidence<'_>) -> Vec<Finding>);

pub const RULES: &[Rule] = &[
    Rule(outcomes::requests::find),
    Rule(outcomes::agents::find),
    Rule(outcomes::silence::find),
    Rule(servers::leader::find),
    Rule(servers::health::find),
    Rule(servers::disks::find),
    Rule(servers::voters::find),
    Rule(clocks::find),
    Rule(cut_off::find_clients),
    Rule(cut_off::find_servers),
    Rule(catalog::nodes::find),
    Rule(catalog::instances::find),
    Rule(catalog::aliases::find),
    Rule(catalog::tokens::find),
    Rule(mesh::proxies::find),
    Rule(mesh::calls::find),
    Rule(mesh::denials::find),
    Rule(|evidence| balancers::find(evidence.facts, evidence.viewer)),
    Rule(configuration::find_refusals),
    Rule(configuration::find_failed_rollouts),
    Rule(federation::datacenters::find),
    Rule(federation::copies::find),
    Rule(federation::conflicts::find),
    Rule(upkeep::certificates::find),
    Rule(upkeep::backups::find),
    Rule(upkeep::releases::find),
    Rule(consul_agents::find),
];

pub(crate) fn apply(
    rules: &[Rule],
    facts: &Facts,
    history: &History,
    viewer: Viewer<'_>,
) -> Vec<Finding> {
    let evidence = Evidence::new(facts, history, viewer);
    rules
        .iter()
        .flat_map(|Rule(find)| find(&evidence))
        .collect()
}
