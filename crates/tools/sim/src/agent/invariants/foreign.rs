//! The agent changes no rows that belong to others: other nodes, the server's own service, and the
//! serfHealth check.

use std::sync::Arc;

use tribune_state::View;
use tribune_state::catalog::{CheckRow, NodeRow, SERF_HEALTH, SERVER_SERVICE, ServiceRow};
use tribune_state::ids::NodeName;

use super::{RuleResult, hold};
use crate::agent::desired::NODE;

const RULE: &str = "the agent changes no foreign rows";

/// The rows of others, as last written.
#[derive(Debug, Default)]
pub struct Foreign {
    nodes: Vec<Arc<NodeRow>>,
    services: Vec<Arc<ServiceRow>>,
    checks: Vec<Arc<CheckRow>>,
}

impl Foreign {
    /// The rows of others in a state. `server` is true if the agent belongs to a server.
    pub fn of(view: &View, server: bool) -> Foreign {
        let catalog = view.catalog();
        let own_node = NodeName::from(NODE);
        let is_others = |node: &NodeName| *node != own_node;
        let services = catalog
            .all_services()
            .filter(|row| is_others(&row.node) || (server && row.id.as_str() == SERVER_SERVICE));
        let services: Vec<Arc<ServiceRow>> = services.cloned().collect();
        let mut nodes = Vec::new();
        let mut checks = Vec::new();
        checks.extend(catalog.check(&own_node, &SERF_HEALTH.into()).cloned());
        for node in catalog.all_nodes().filter(|row| is_others(&row.node)) {
            nodes.push(node.clone());
            checks.extend(catalog.checks_on(&node.node).cloned());
        }
        Foreign {
            nodes,
            services,
            checks,
        }
    }

    /// Compares the rows after a write of the agent.
    pub fn untouched(&self, view: &View, server: bool) -> RuleResult {
        let now = Foreign::of(view, server);
        hold(RULE, same(&self.nodes, &now.nodes), || {
            differs(&self.nodes, &now.nodes)
        })?;
        hold(RULE, same(&self.services, &now.services), || {
            differs(&self.services, &now.services)
        })?;
        hold(RULE, same(&self.checks, &now.checks), || {
            differs(&self.checks, &now.checks)
        })
    }
}

fn same<T: PartialEq>(one: &[Arc<T>], other: &[Arc<T>]) -> bool {
    one.len() == other.len()
        && one
            .iter()
            .zip(other)
            .all(|(one, other)| Arc::ptr_eq(one, other) || one == other)
}

fn differs<T: std::fmt::Debug>(before: &[Arc<T>], after: &[Arc<T>]) -> String {
    format!("before {before:?}, after {after:?}")
}
