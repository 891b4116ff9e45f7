//! Sends reports of outcomes to the leader: the agent's own, and those that it passes on for a
//! balancer. See ADR 45.

use tribune_cluster::{ClusterError, OutcomeReport, Signal, SignalOutcome};
use tribune_outcomes::{Report, Reporter, ReporterKind};
use tribune_reporting::{Delivery, keep_reporting};
use tribune_state::Caller;

use crate::Api;

/// Identifies this agent in its reports.
pub fn own_reporter(api: &Api) -> Reporter {
    let node = &api.config.node.name;
    Reporter {
        kind: ReporterKind::Agent,
        node: node.clone(),
        id: format!("{node} at {}", api.config.network.advertise),
    }
}

/// Samples and reports this agent's outcomes until the future is dropped.
pub async fn report_own(api: &Api) {
    let reporter = own_reporter(api);
    let send = |report| Box::pin(send(api, report)) as _;
    keep_reporting(&api.monitoring.outcomes, &reporter, &send).await;
}

/// Sends a report to the leader. It carries no token, because a token may be what has failed.
pub async fn send(api: &Api, report: Report) -> Delivery {
    let Reporter { kind, id, .. } = &report.reporter;
    let message = OutcomeReport {
        reporter: format!("{kind:?} {id}"),
        is_all_clear: !report.promises_another(),
        json: report.into_json().into(),
    };
    let signal = Signal::ReportOutcomes(Box::new(message));
    match api.cluster.signal(signal, Caller::Anonymous).await {
        Ok(SignalOutcome::Done) => Delivery::Accepted,
        Ok(_) | Err(ClusterError::UnknownRequest) => Delivery::Refused,
        Err(_) => Delivery::Failed,
    }
}
