//! Servers that do not answer, or do not keep up. Such a problem replaces that of a lost node.

use super::{UNHEALTHY_MS_MIN, members, severity};
use crate::facts::ServerHealth;
use crate::finding::{Dependency, Finding};
use crate::report::{ProblemKind, Reason};
use crate::rules::Evidence;

pub(in crate::rules) fn find(evidence: &Evidence<'_>) -> Vec<Finding> {
    if !evidence.viewer.is_operator() {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for server in members(evidence.facts) {
        let Some(reason) = trouble_of(server, evidence) else {
            continue;
        };
        let mut finding = Finding::of_node(ProblemKind::ServerUnhealthy, &server.name);
        finding.severity = severity(evidence.facts);
        finding
            .supersedes
            .push((ProblemKind::NodeLost, finding.key.clone()));
        finding.breaks.push(Dependency::agent_of(&server.name));
        findings.push(finding.because(reason));
    }
    findings
}

fn trouble_of(server: &ServerHealth, evidence: &Evidence<'_>) -> Option<Reason> {
    let facts = evidence.facts;
    let is_lost = evidence.catalog.is_lost(&server.name);
    if !server.is_alive {
        let answers_gossip = !is_lost && facts.agents.iter().any(|agent| agent.name == server.name);
        return Some(if answers_gossip {
            Reason::ServerPortSilent
        } else {
            Reason::ServerSilent
        });
    }
    if is_lost {
        return Some(Reason::GossipSilent);
    }
    let since_ms = evidence.history.unhealthy_since_ms(&server.name)?;
    if facts.now_ms < since_ms + UNHEALTHY_MS_MIN {
        return None;
    }
    Some(match server.missing_entries {
        0 => Reason::ServerSlow,
        entries => Reason::ServerBehind { entries },
    })
}
