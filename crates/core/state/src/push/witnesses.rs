//! Notices nodes and services that disappear during a staged rollout, which sends new KV values to
//! the nodes in steps.
//!
//! The *witnesses* of a rollout are the nodes that have received its values, each with the services
//! that it had at that moment. A node or service that disappears leaves no critical check behind,
//! so the rollout compares against this record to notice the loss.

use std::sync::Arc;

use super::rows::{Instances, Rollout};
use crate::catalog::{CatalogTables, CheckStatus, SERF_HEALTH};
use crate::ids::NodeName;
use crate::store::Tables;

/// Records in `rollout.witnesses` which nodes have been sent the rollout's new KV values, and which
/// services those nodes run. If a recorded node or service disappears later, the new values may
/// have broken it, so the rollout fails.
///
/// In the early steps, only the selected nodes get the values. The final step writes them to the KV
/// store, so all live nodes that sync a changed key are recorded then.
pub(super) fn add(tables: &Tables, rollout: &mut Rollout) {
    let Tables {
        catalog, pushes, ..
    } = tables;
    let mut nodes: Vec<NodeName> = rollout.selected().cloned().collect();
    let is_final_step = rollout.written().is_some();
    if is_final_step {
        // A KV change has been tried out on selected nodes, and is now in the KV store. From there
        // it reaches every node that syncs one of the changed keys (`pushes.follows`). If one of
        // those nodes or its services then disappears, the change may be at fault and must be
        // reverted. So record all of those nodes, except the ones that are already down.
        let uses_changed_keys = |node: &NodeName| {
            pushes
                .follows(node)
                .any(|prefix| rollout.concerns(&prefix.0))
        };
        for node in pushes.follows.keys() {
            if is_alive(catalog, node) && uses_changed_keys(node) {
                nodes.push(node.clone());
            }
        }
    }

    for node in nodes {
        Arc::make_mut(&mut rollout.witnesses)
            .entry(node)
            .or_insert_with_key(|node| instance_counts(catalog, node));
    }
}

/// True if the node is in the catalog, and gossip does not report it as failed.
fn is_alive(catalog: &CatalogTables, node: &NodeName) -> bool {
    let health = catalog.check(node, &SERF_HEALTH.into());
    catalog.node(node).is_some() && health.is_none_or(|check| check.status != CheckStatus::Critical)
}

/// Returns an error message if a node has left the catalog after the staged rollout sent it the new
/// KV values.
pub fn lost_node(rollout: &Rollout, catalog: &CatalogTables) -> Option<String> {
    let mut nodes = rollout.selected().chain(rollout.witnesses.keys());
    let node = nodes.find(|node| catalog.node(node).is_none())?;
    Some(format!("{node}: the node has left"))
}

/// Returns an error message if a node has lost a service instance since it received the new KV
/// values of `rollout`. The new values may have crashed the service, so the rollout must stop.
pub fn lost_service(rollout: &Rollout, catalog: &CatalogTables) -> Option<String> {
    rollout.witnesses.iter().find_map(|(node, counts_before)| {
        let counts_now = instance_counts(catalog, node);
        let (service, _) = counts_before
            .iter()
            .find(|(name, before)| counts_now.get(*name).is_none_or(|now| now < *before))?;
        Some(format!("{node}: the service {service:?} has deregistered"))
    })
}

fn instance_counts(catalog: &CatalogTables, node: &NodeName) -> Instances {
    let mut counts = Instances::new();
    for row in catalog.services_on(node) {
        *counts.entry(row.service.clone()).or_default() += 1;
    }
    counts
}
