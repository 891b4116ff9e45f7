//! Agents that say by gossip that the servers refuse one of their tokens. Newer agents also report
//! which token it is, and the two findings are then merged.

use tribune_state::acl::Resource;

use crate::finding::Finding;
use crate::report::{ProblemKind, Reason, Severity};
use crate::rules::Evidence;

pub(in crate::rules) fn find(evidence: &Evidence<'_>) -> Vec<Finding> {
    if evidence.viewer.audience.blocks_catalog {
        return Vec::new();
    }
    let filter = evidence.viewer.filter();
    let mut findings = Vec::new();
    for agent in &evidence.facts.agents {
        if agent.has_refused_token && filter.shows(Resource::Node, &agent.name) {
            let mut finding = Finding::of_node(ProblemKind::TokenRefused, &agent.name);
            finding.severity = Severity::Critical;
            findings.push(finding.because(Reason::TokenRefused));
        }
    }
    findings
}
