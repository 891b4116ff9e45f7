//! The witnesses of a rollout: the nodes that have got its values, each with the services that it
//! had at that moment. A node or service that disappears has no critical check, but proves nothing.

use std::sync::Arc;

use super::rows::{Instances, Rollout};
use crate::catalog::{CatalogTables, CheckStatus, SERF_HEALTH};
use crate::ids::NodeName;
use crate::store::Tables;

/// Adds the nodes of the step that has just begun.
pub(super) fn add(tables: &Tables, rollout: &mut Rollout) {
    let Tables {
        catalog, pushes, ..
    } = tables;
    let applies = |node: &&NodeName| {
        let health = catalog.check(node, &SERF_HEALTH.into());
        catalog.node(node).is_some()
            && health.is_none_or(|check| check.status != CheckStatus::Critical)
            && pushes
                .follows(node)
                .any(|prefix| rollout.concerns(&prefix.0))
    };
    let others = pushes
        .follows
        .keys()
        .filter(|_| rollout.written().is_some())
        .filter(applies);
    for node in rollout
        .selected()
        .chain(others)
        .cloned()
        .collect::<Vec<_>>()
    {
        Arc::make_mut(&mut rollout.witnesses)
            .entry(node)
            .or_insert_with_key(|node| instances(catalog, node));
    }
}

/// Names a node of the steps so far that has left the catalog.
pub fn lost_node(rollout: &Rollout, catalog: &CatalogTables) -> Option<String> {
    let mut nodes = rollout.selected().chain(rollout.witnesses.keys());
    Some(format!(
        "{}: the node has left",
        nodes.find(|node| catalog.node(node).is_none())?
    ))
}

/// Names a service of which a witness has lost an instance.
pub fn lost_service(rollout: &Rollout, catalog: &CatalogTables) -> Option<String> {
    rollout.witnesses.iter().find_map(|(node, before)| {
        let now = instances(catalog, node);
        let (service, _) = before
            .iter()
            .find(|(name, count)| now.get(*name) < Some(count))?;
        Some(format!("{node}: the service {service:?} has deregistered"))
    })
}

fn instances(catalog: &CatalogTables, node: &NodeName) -> Instances {
    let mut counts = Instances::new();
    catalog
        .services_on(node)
        .for_each(|row| *counts.entry(row.service.clone()).or_default() += 1);
    counts
}
