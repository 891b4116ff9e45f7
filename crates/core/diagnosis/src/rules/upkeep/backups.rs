//! Scheduled backups that fail or are late.

use crate::finding::{Finding, whole_seconds};
use crate::report::{ProblemKind, Reason};
use crate::rules::Evidence;

pub(in crate::rules) fn find(evidence: &Evidence<'_>) -> Vec<Finding> {
    if !evidence.viewer.is_operator() {
        return Vec::new();
    }
    let facts = evidence.facts;
    let Some(schedule) = facts.view.backup_schedule() else {
        return Vec::new();
    };
    if !schedule.error.is_empty() {
        let finding = Finding::warning(ProblemKind::BackupFailed, "");
        return vec![
            finding
                .because(Reason::BackupError)
                .with_error(&schedule.error),
        ];
    }
    // Only a leader makes backups.
    if !schedule.is_late(facts.now_ms) || facts.leader.absence.is_some() {
        return Vec::new();
    }
    let mut finding = Finding::warning(ProblemKind::BackupLate, "");
    finding.since_ms = Some(schedule.since_ms + 2 * schedule.interval_ms);
    let last_start = whole_seconds(schedule.since_ms);
    vec![finding.because(Reason::BackupOverdue { last_start })]
}
