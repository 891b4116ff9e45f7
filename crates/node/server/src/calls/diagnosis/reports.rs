//! Fetches the reports of outcomes from the leader, and keeps this server's board of them.

use std::time::Duration;

use tribune_cluster::{ClusterStatus as _, HeldOutcomes, Signal, SignalOutcome};
use tribune_diagnosis::facts::OutcomeFacts;
use tribune_diagnosis::report::UncheckedReason;
use tribune_outcomes::{Board, Report};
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
    if let Ok(held) = &fetched {
        board.update(now, Duration::from_millis(held.leader_age_ms), decode(held));
    }
    OutcomeFacts {
        reports: board.known_reports(now),
        is_incomplete: fetched.as_ref().is_ok_and(|held| held.is_incomplete),
        not_fetched: fetched.err(),
    }
}

/// Returns each report with the time since it arrived. A report that is not valid is left out.
fn decode(held: &HeldOutcomes) -> Vec<(Duration, Report)> {
    let decoded = held.reports.iter().filter_map(|(age_ms, json)| {
        let report = Report::from_json(json).ok()?;
        Some((Duration::from_millis(*age_ms), report))
    });
    decoded.collect()
}
