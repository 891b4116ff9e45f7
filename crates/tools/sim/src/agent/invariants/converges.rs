//! After a calm, the catalog contains exactly the registrations of the agent and the rows of
//! others. Only a change of a check's output may be missing.

use tribune_sorted::SortedMap;
use tribune_state::catalog::{CheckRow, SERF_HEALTH, SERVER_SERVICE, ServiceRow};

use super::{RuleResult, hold};
use crate::agent::cluster_state::Cluster;
use crate::agent::desired;
use crate::agent::process_state::Agent;

const RULE: &str = "the catalog converges";

/// Checks the catalog after a calm. `recent` returns true if the check had this output recently.
pub fn quiet(
    agent: &Agent,
    cluster: &Cluster,
    server: bool,
    recent: impl Fn(&str, &str) -> bool,
) -> RuleResult {
    let node = cluster.node();
    let own_node = desired::node();
    let known = node
        .as_ref()
        .is_some_and(|row| row.id == own_node.id && row.address == own_node.address);
    hold(RULE, known, || format!("the node is {node:?}"))?;
    let mut services: SortedMap<String, _> = cluster
        .services()
        .into_iter()
        .map(|row| (row.id.to_string(), row))
        .collect();
    if server {
        services.remove(SERVER_SERVICE);
    }
    for (id, shown) in &agent.services {
        let row = services.remove(id);
        let same = row.as_ref().is_some_and(|row| same_service(row, shown));
        hold(RULE, same, || {
            format!("{shown:?} is in the catalog as {row:?}")
        })?;
    }
    hold(RULE, services.is_empty(), || {
        format!("no client registered {services:?}")
    })?;
    let mut checks: SortedMap<String, _> = cluster
        .checks()
        .into_iter()
        .map(|row| (row.id.to_string(), row))
        .collect();
    checks.remove(SERF_HEALTH);
    for (id, shown) in &agent.checks {
        let row = checks.remove(id);
        let same = row.as_ref().is_some_and(|row| {
            same_check(row, shown) && (row.output == shown.output || recent(id, &row.output))
        });
        hold(RULE, same, || {
            format!("{shown:?} is in the catalog as {row:?}")
        })?;
    }
    hold(RULE, checks.is_empty(), || {
        format!("no client registered {checks:?}")
    })
}

fn same_service(row: &ServiceRow, shown: &ServiceRow) -> bool {
    row.service == shown.service
        && row.port == shown.port
        && row.address == shown.address
        && row.tags == shown.tags
        && row.meta == shown.meta
        && row.other == shown.other
}

/// The copies of the service's fields may differ: the agent copies them when the check is
/// registered, the catalog at each write of the check.
fn same_check(row: &CheckRow, shown: &CheckRow) -> bool {
    row.status == shown.status
        && row.name == shown.name
        && row.notes == shown.notes
        && row.service_id == shown.service_id
        && row.kind == shown.kind
}
