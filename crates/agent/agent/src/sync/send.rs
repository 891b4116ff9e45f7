//! Sends the report of this node to the leader. Changes that come while a report is under way share
//! the next one.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tribune_auth::agent_tokens::AgentAccess;
use tribune_cluster::{Cluster, ClusterError, REPORT_INTERVAL, Signal, SignalOutcome};
use tribune_http_api::api::reports::Reports;

/// How often an agent with a report looks for a new leader, and for other listeners.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Sends the reports. Even an empty one is sent once: the cluster may expect one of an earlier run.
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
        let state = (reports.report(&node), cluster.status().term);
        let is_empty = state.0.syncs.is_empty() && state.0.listeners.is_empty();
        let is_known = sent.as_ref() == Some(&state);
        if is_empty && is_known {
            reports.changed.notified().await;
            continue;
        }
        if !is_known || Instant::now() >= due {
            let has_syncs = !state.0.syncs.is_empty();
            let signal = Signal::Report(Box::new(state.0.clone()));
            let is_final = match cluster.signal(signal, access.agent_token()).await {
                // Otherwise the cluster does not know all of its prefixes yet.
                Ok(outcome) => outcome == SignalOutcome::Done,
                Err(ClusterError::Denied(error)) => {
                    if has_syncs && !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(
                            %error,
                            "cannot report what this node has applied: the agent token needs \
                             node:write"
                        );
                    }
                    true
                }
                // The servers have an earlier version, or have just started.
                Err(error) => error == ClusterError::UnknownRequest && !has_syncs,
            };
            sent = is_final.then_some(state);
            due = Instant::now() + REPORT_INTERVAL;
        }

        let _ = timeout(LOOK_INTERVAL, reports.changed.notified()).await;
    }
}
