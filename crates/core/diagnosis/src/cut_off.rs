//! Agents that answer gossip, but have no connection to the servers. They are not lost, so removing
//! them would not help.

use std::collections::BTreeSet;

use tribune_state::NodeName;
use tribune_state::acl::Resource;

use crate::facts::{Facts, RunningAgent};
use crate::finding::Finding;
use crate::report::ProblemKind;
use crate::viewer::Viewer;

/// So many cut-off client agents have a common cause. Beyond about twenty, they no longer say so.
const WIDESPREAD_NODES_MIN: usize = 5;

pub(crate) fn add(
    findings: &mut Vec<Finding>,
    facts: &Facts,
    is_forming: bool,
    viewer: Viewer<'_>,
) {
    // Without a leader, the catalog may be wrong about every node.
    if facts.leader.absence.is_some() || viewer.audience.blocks_catalog {
        return;
    }
    let filter = viewer.filter();
    let is_outsider = |name: &str| {
        facts
            .leader
            .servers
            .as_ref()
            .is_ok_and(|all| all.iter().all(|server| server.name != name))
    };
    // A tag may be left from the time without a leader.
    let is_cut_off = |agent: &RunningAgent| agent.is_cut_off && !is_forming;
    let shown = facts
        .agents
        .iter()
        .filter(|agent| filter.shows(Resource::Node, &agent.name));
    let clients = shown
        .filter(|agent| is_cut_off(agent))
        .map(|agent| agent.name.clone());
    let together = widespread(clients.collect());
    for agent in &facts.agents {
        let cause = if is_cut_off(agent) && together.is_none() {
            "its agent answers gossip, but reaches no server at its server port"
        } else if agent.is_server && is_outsider(&agent.name) {
            "this server answers gossip, but not at its server port"
        } else {
            continue;
        };
        let key = NodeName::from(agent.name.as_str()).folded().to_string();
        let is_its_loss = |found: &Finding| found.kind == ProblemKind::NodeLost && found.key == key;
        if agent.is_server && agent.is_of_other_cluster {
            // Its port works, and the leader soon removes its node. Only its instances matter.
            findings.retain(|found| !is_its_loss(found) || found.total > 0);
            continue;
        }
        // The leader counts a new server as lost if it cannot connect to it.
        let position = agent
            .is_server
            .then(|| findings.iter().position(is_its_loss))
            .flatten();
        let lost = position.map(|at| findings.remove(at));
        let is_shown = is_cut_off(agent) && filter.shows(Resource::Node, &agent.name);
        if lost.is_some() || is_shown {
            let mut finding = Finding::critical(ProblemKind::NodeCutOff, &key).because(cause);
            finding.subject.node.clone_from(&agent.name);
            if let Some(node) = lost {
                finding.since_ms = node.since_ms;
                finding.effects = node.effects;
            }
            findings.push(finding);
        }
    }
    findings.extend(together);
}

fn widespread(nodes: BTreeSet<String>) -> Option<Finding> {
    let first = nodes
        .first()
        .filter(|_| nodes.len() >= WIDESPREAD_NODES_MIN)?;
    let mut finding = Finding::critical(ProblemKind::NodeCutOff, "")
        .because("their agents answer gossip, but reach no server at its server port");
    finding.subject.node.clone_from(first);
    Some(Finding { nodes, ..finding })
}
