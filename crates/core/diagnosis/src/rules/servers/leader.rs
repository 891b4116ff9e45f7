//! A cluster without a leader. Every viewer sees this, because it explains why writes fail.

use super::UNHEALTHY_MS_MIN;
use crate::finding::{Dependency, Finding};
use crate::report::{ProblemKind, Reason};
use crate::rules::Evidence;

pub(in crate::rules) fn find(evidence: &Evidence<'_>) -> Vec<Finding> {
    let leader = &evidence.facts.leader;
    let mut finding = Finding::critical(ProblemKind::NoLeader, "");
    finding.breaks.push(Dependency::Leader);
    if let Some(absence) = &leader.absence {
        finding.breaks.push(Dependency::Quorum);
        return vec![
            finding
                .because(absence.reason.clone())
                .with_error(&absence.error),
        ];
    }
    // A server without a vote starts no election, so it can go on believing in a dead leader.
    if leader.is_silent() && leader.last_contact_ms >= UNHEALTHY_MS_MIN {
        finding.since_ms = Some(evidence.facts.now_ms.saturating_sub(leader.last_contact_ms));
        return vec![finding.because(Reason::LeaderSilent)];
    }
    Vec::new()
}
