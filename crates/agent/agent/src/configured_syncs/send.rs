//! Sends this node's report to the leader. The report covers the node's `sync` blocks, which keep
//! files equal to KV keys, and its listeners, the clients that watch keys. Changes that happen
//! while a report is being sent are combined into the next one.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tribune_auth::agent_tokens::AgentAccess;
use tribune_cluster::{Cluster, ClusterError, REPORT_INTERVAL, Signal, SignalOutcome};
use tribune_http_api::api::reports::Reports;

/// How often the agent checks whether it must send its report to the leader again. The report lists
/// the KV keys that this node syncs to files or that its clients watch, so that operators can see
/// who uses a key. It is sent again if the leader or the watching clients have changed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Sends this node's status report to the leader, whenever the report changes and periodically. The
/// report says which versions of KV keys the node has written to files, and which of its clients
/// watch keys.
///
/// Even an empty report is sent once. Before a restart, the node may have been writing keys to
/// files, and the cluster would otherwise keep expecting reports about those keys.
pub async fn run(
    reports: Arc<Reports>,
    node: String,
    access: Arc<AgentAccess>,
    cluster: Arc<dyn Cluster>,
) {
    // The last status report that was sent to the leader, and the Raft term at that time. It is
    // `None` if sending must be retried.
    let mut last_sent = None;
    let mut repeat_at = Instant::now();
    let mut has_warned = false;
    loop {
        let report = reports.report(&node);
        let has_syncs = !report.syncs.is_empty();
        let is_empty = !has_syncs && report.listeners.is_empty();
        // A new Raft term means a new leader, which lacks this node's status report. The report is
        // therefore sent again when the term changes.
        let report_and_term = (report, cluster.status().term);
        let is_already_sent = last_sent.as_ref() == Some(&report_and_term);
        if is_empty && is_already_sent {
            reports.changed.notified().await;
            continue;
        }
        if !is_already_sent || Instant::now() >= repeat_at {
            let (report, _) = &report_and_term;
            let signal = Signal::Report(Box::new(report.clone()));
            let result = cluster.signal(signal, access.agent_token()).await;
            if let Err(ClusterError::Denied(error)) = &result
                && has_syncs
                && !has_warned
            {
                has_warned = true;
                tracing::warn!(
                    %error,
                    "cannot report what this node has applied: the agent token needs node:write"
                );
            }
            last_sent = if needs_early_retry(&result, has_syncs) {
                None
            } else {
                Some(report_and_term)
            };
            repeat_at = Instant::now() + REPORT_INTERVAL;
        }

        let _ = timeout(CHECK_INTERVAL, reports.changed.notified()).await;
    }
}

/// Given the `result` of sending this node's status report to the leader, returns true if the
/// report must be sent again before the usual `REPORT_INTERVAL` has passed. `has_syncs` is true if
/// this node writes KV keys to files.
fn needs_early_retry(result: &Result<SignalOutcome, ClusterError>, has_syncs: bool) -> bool {
    match result {
        // The leader has answered the status report. With any answer but `Done`, it asks this node
        // to send the report again soon, for example because it could not store the report.
        Ok(outcome) => *outcome != SignalOutcome::Done,
        Err(ClusterError::Denied(_)) => false,
        // The servers do not support status reports yet, for example during an upgrade. If this
        // node writes KV keys to files, keep retrying, so that the leader learns the state of those
        // files as soon as it supports reports. Any other node reports only which clients watch
        // keys, and that can wait for the next `REPORT_INTERVAL`.
        Err(ClusterError::UnknownRequest) => has_syncs,
        Err(_) => true,
    }
}
