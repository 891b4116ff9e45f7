//! Sends this node's report on its `sync` blocks and listeners to the leader. Changes that happen
//! while a report is being sent are combined into the next one.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tribune_auth::agent_tokens::AgentAccess;
use tribune_cluster::{Cluster, ClusterError, REPORT_INTERVAL, Signal, SignalOutcome};
use tribune_http_api::api::reports::Reports;

/// How often an agent with a report checks whether the leader or its own listeners have changed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Sends the node's report whenever it changes, and repeats it periodically. Even an empty report
/// is sent once, because the cluster may still expect reports from an earlier run of this agent.
pub async fn run(
    reports: Arc<Reports>,
    node: String,
    access: Arc<AgentAccess>,
    cluster: Arc<dyn Cluster>,
) {
    let mut sent = None;
    let mut due = Instant::now();
    let mut has_warned = false;
    loop {
        let report = reports.report(&node);
        let has_syncs = !report.syncs.is_empty();
        let is_empty = !has_syncs && report.listeners.is_empty();
        // A new term means a new leader, which has not received the report yet.
        let state = (report, cluster.status().term);
        let is_known = sent.as_ref() == Some(&state);
        if is_empty && is_known {
            reports.changed.notified().await;
            continue;
        }
        if !is_known || Instant::now() >= due {
            let (report, _) = &state;
            let signal = Signal::Report(Box::new(report.clone()));
            let is_final = match cluster.signal(signal, access.agent_token()).await {
                // Any outcome but `Done` means that the cluster does not know all of this node's
                // prefixes yet, so the report is sent again.
                Ok(outcome) => outcome == SignalOutcome::Done,
                Err(ClusterError::Denied(error)) => {
                    if has_syncs && !has_warned {
                        has_warned = true;
                        tracing::warn!(
                            %error,
                            "cannot report what this node has applied: the agent token needs \
                             node:write"
                        );
                    }
                    true
                }
                // `UnknownRequest` means that the servers run an earlier version, or have just
                // started. In that case, only a report with `sync` blocks is worth retrying.
                Err(error) => error == ClusterError::UnknownRequest && !has_syncs,
            };
            sent = is_final.then_some(state);
            due = Instant::now() + REPORT_INTERVAL;
        }

        let _ = timeout(CHECK_INTERVAL, reports.changed.notified()).await;
    }
}
