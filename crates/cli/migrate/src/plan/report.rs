//! Prints what `migrate plan` has found.

use tribune_cli_base::{Console, Failure};

use super::findings::{self, Finding, Severity};
use super::rehearsal::Rehearsal;
use super::survey::Survey;
use crate::{MUST_CHANGE, seconds};

pub(crate) fn show_datacenter(console: &mut Console, survey: &Survey) {
    let datacenter = &survey.entry.config.datacenter;
    let server_count = survey.raft.servers.len();
    let client_count = survey.clients().count();
    console.line(&format!(
        "Datacenter {datacenter}: {server_count} servers, {client_count} client agents"
    ));
}

pub(crate) fn show_rehearsal(console: &mut Console, rehearsal: &Rehearsal) {
    let restored = rehearsal
        .report
        .taken
        .iter()
        .map(|(what, count)| format!("{count} {what}"));
    console.line(&format!(
        "Restored in a rehearsal: {}",
        restored.collect::<Vec<_>>().join(", ")
    ));
    console.line(&format!(
        "Predicted gap: {}, of which {} to save and {} to restore on this machine",
        seconds(rehearsal.gap()),
        seconds(rehearsal.save_time),
        seconds(rehearsal.restore_time)
    ));
}

/// Returns true if `finding` is something that the operator must change before the move.
pub(super) fn blocks_move(finding: &Finding) -> bool {
    finding.severity == Severity::Change
}

/// Prints the problems and notes that `migrate plan` has collected, and says whether the datacenter
/// is ready to migrate to Tribune.
pub(crate) fn conclude(console: &mut Console, all_findings: &[Finding]) -> Result<(), Failure> {
    console.print(&findings::text(all_findings));
    if all_findings.iter().any(blocks_move) {
        console.print("\nThis datacenter cannot move yet.\n");
        return Err(Failure::code(MUST_CHANGE));
    }
    let has_unchecked = all_findings
        .iter()
        .any(|finding| finding.severity == Severity::Unchecked);
    console.print(if has_unchecked {
        "\nThis datacenter can move once you have checked what this command could not.\n"
    } else {
        "\nThis datacenter can move.\n"
    });
    Ok(())
}
