//! Balancers and agents that have stopped reporting without saying that they were shutting down.

use std::net::IpAddr;

use tribune_outcomes::{KnownReport, Reporter, ReporterKind};
use tribune_sorted::SortedSet;
use tribune_state::catalog::CatalogTables;

use crate::finding::{Dependency, Finding};
use crate::report::{ProblemKind, Reason, Severity};
use crate::rules::Evidence;

/// A reporter that can reach the servers again sends its next report within this time.
const NEXT_REPORT_MS_MAX: u64 = 10_000;

pub(in crate::rules) fn find(evidence: &Evidence<'_>) -> Vec<Finding> {
    let reports = evidence.reports.iter();
    let mut silent: Vec<&KnownReport> = reports.filter(|known| known.is_silent).collect();
    if silent.is_empty() {
        return Vec::new();
    }
    // Reports travel through an agent. If it is lost, that is the problem. If it has left, nothing
    // is wrong.
    let agents = evidence.facts.agents.iter();
    let running: SortedSet<&str> = agents.map(|agent| agent.name.as_str()).collect();
    silent.retain(|known| running.contains(known.report.reporter.node.as_str()));
    let catalog = evidence.catalog.tables;
    silent.retain(|known| !is_namesake(&known.report.reporter, catalog));

    let now_ms = evidence.facts.now_ms;
    silent
        .into_iter()
        .map(|known| of_reporter(known, now_ms))
        .collect()
}

/// True if the reporter is an agent whose node has another address in the catalog. The running
/// agent of that name is then a different process.
fn is_namesake(reporter: &Reporter, catalog: &CatalogTables) -> bool {
    let node = catalog.node(&reporter.node.as_str().into());
    let registered = node.and_then(|node| node.address.parse::<IpAddr>().ok());
    match (agent_address(reporter), registered) {
        (Some(own), Some(registered)) => own != registered,
        _ => false,
    }
}

/// The ID of an agent ends with its advertised address, as in `n1 at 10.0.0.1`.
fn agent_address(reporter: &Reporter) -> Option<IpAddr> {
    if reporter.kind != ReporterKind::Agent {
        return None;
    }
    let (_, address) = reporter.id.rsplit_once(' ')?;
    address.parse().ok()
}

fn of_reporter(known: &KnownReport, now_ms: u64) -> Finding {
    let reporter = &known.report.reporter;
    let mut finding = Finding::warning(ProblemKind::ReportsMissing, &reporter.id);
    finding.subject.node.clone_from(&reporter.node);
    // A balancer that has crashed or hangs serves no request, and nothing else would show that.
    if let Some(balancer) = known.report.balancers.first() {
        finding.severity = Severity::Critical;
        finding.subject.activity.clone_from(&balancer.address);
    }
    finding.since_ms = Some(now_ms.saturating_sub(known.age_ms));
    finding.depends_on = vec![Dependency::agent_of(&reporter.node), Dependency::Leader];
    finding.confirmed_at_ms = Some(now_ms.saturating_sub(NEXT_REPORT_MS_MAX));
    finding.because(Reason::ReporterSilent)
}
