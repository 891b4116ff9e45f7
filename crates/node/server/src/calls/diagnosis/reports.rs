//! Fetches the reports of outcomes from the leader, and keeps this server's board of them. The
//! servers also use reports to tell each other about repairs.

use std::time::Duration;

use tribune_base::clock::whole_ms;
use tribune_cluster::{ClusterStatus as _, HeldOutcomes, OutcomeReport, Signal, SignalOutcome};
use tribune_diagnosis::facts::OutcomeFacts;
use tribune_diagnosis::report::UncheckedReason;
use tribune_outcomes::{Board, Repair, Report, Reporter, ReporterKind};
use tribune_replica::blocking_reads::ServerAccess as _;

use super::ask::ask;
use crate::Server;

/// The reports that the leader holds, or why there is no answer.
pub(super) type Fetched = Result<HeldOutcomes, UncheckedReason>;

pub(super) async fn fetch(server: &Server) -> Fetched {
    if !server.contact().known_leader {
        return Err(UncheckedReason::NoLeader);
    }
    match ask(server, Signal::Outcomes).await? {
        SignalOutcome::Outcomes(held) => Ok(held),
        _ => Err(UncheckedReason::OldServers),
    }
}

/// Updates `board` with the leader's answer, and returns what it then knows.
pub(super) fn update(server: &Server, board: &mut Board, fetched: Fetched) -> OutcomeFacts {
    let now = server.shared.now();
    let held = match fetched {
        Ok(held) => held,
        Err(reason) => {
            return OutcomeFacts {
                reports: board.known_reports(now),
                not_fetched: Some(reason),
                ..OutcomeFacts::default()
            };
        }
    };
    let reports = decode(&held);
    let repairs = repairs_in(&reports);
    board.update(now, Duration::from_millis(held.leader_age_ms), reports);
    OutcomeFacts {
        reports: board.known_reports(now),
        not_fetched: None,
        is_incomplete: held.is_incomplete,
        repairs,
        leader_age_ms: held.leader_age_ms,
    }
}

/// Leaves `repairs` with the leader, where every server finds them in its next round.
pub(super) async fn share(server: &Server, repairs: Vec<Repair>) {
    let reporter = Reporter {
        kind: ReporterKind::Agent,
        id: format!("the diagnosis of {}", server.profile.rpc_address),
        ..Reporter::default()
    };
    let report = Report {
        reporter,
        repairs,
        ..Report::default()
    };
    let message = OutcomeReport {
        reporter: report.reporter.key(),
        is_all_clear: true,
        json: report.into_json().into(),
    };
    // If this fails, the next round finds the repairs missing, and shares them again.
    drop(ask(server, Signal::ReportOutcomes(Box::new(message))).await);
}

fn repairs_in(reports: &[(Duration, Report)]) -> Vec<Repair> {
    let mut repairs = Vec::new();
    for (report_age, report) in reports {
        repairs.extend(report.repairs.iter().map(|repair| Repair {
            subject: repair.subject.clone(),
            age_ms: repair.age_ms.saturating_add(whole_ms(*report_age)),
        }));
    }
    repairs
}

/// Returns each report with the time since it arrived. A report that is not valid is left out.
fn decode(held: &HeldOutcomes) -> Vec<(Duration, Report)> {
    let decoded = held.reports.iter().filter_map(|(age_ms, json)| {
        let report = Report::from_json(json).ok()?;
        Some((Duration::from_millis(*age_ms), report))
    });
    decoded.collect()
}
