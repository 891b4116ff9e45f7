//! Sends this node's report on its `sync` blocks and listeners to the leader. Changes that happen
//! while a report is being sent are combined into the next one.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tribune_auth::agent_tokens::AgentAccess;
use tribune_cluster::{Cluster, ClusterError, REPORT_INTERVAL, Signal, SignalOutcome};
use tribune_http_api::api::reports::Reports;

/// How often the agent checks for a new leader, and for changes in which of its clients watch KV
/// keys. Either change makes it send its status report to the leader again.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Reports to the leader which versions of KV keys this node has applied, and which of its clients
/// watch keys. The report is sent whenever it changes, and is repeated periodically.
///
/// Even an empty report is sent once. The node may have synced keys before the agent restarted, and
/// the cluster would otherwise keep expecting reports about those keys.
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
        // A new Raft term means a new leader, which lacks this node's status report. The report is
        // therefore sent again when the term changes.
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
                // Any outcome but `Done` asks this node to send its status report again soon, for
                // example because the cluster has not yet recorded which key prefixes it syncs.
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
                // `UnknownRequest` means that the servers run an older version of Tribune, or have
                // just started. In that case, retry early only if this node syncs KV keys. A report
                // that merely lists the clients that watch keys can wait.
                Err(error) => error == ClusterError::UnknownRequest && !has_syncs,
            };
            sent = is_final.then_some(state);
            due = Instant::now() + REPORT_INTERVAL;
        }

        let _ = timeout(CHECK_INTERVAL, reports.changed.notified()).await;
    }
}
