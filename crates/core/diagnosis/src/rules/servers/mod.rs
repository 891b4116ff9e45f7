//! The problems of this datacenter's servers.

pub(super) mod disks;
pub(super) mod health;
pub(super) mod leader;
pub(super) mod voters;

use crate::facts::{Facts, ServerHealth};
use crate::report::Severity;

/// After an election or a late answer, a server that runs is unhealthy for a moment.
const UNHEALTHY_MS_MIN: u64 = 4000;

/// Returns the servers that the leader lists, or none if it has not answered.
fn members(facts: &Facts) -> &[ServerHealth] {
    facts.leader.servers.as_deref().unwrap_or_default()
}

/// The trouble of a server is critical if one more failure would lose the majority.
fn severity(facts: &Facts) -> Severity {
    let voters = members(facts).iter().filter(|server| server.is_voter);
    let majority = voters.clone().count() / 2 + 1;
    let working = voters.filter(|server| server.is_healthy && server.is_alive);
    Severity::critical_if(working.count() <= majority)
}
