//! Tells the leader which tokens this agent uses, so that a restore keeps them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tribune_auth::agent_tokens::AgentAccess;
use tribune_cluster::{Cluster, ClusterError, Signal};
use tribune_config::RuntimeConfig;
use tribune_local_services::Local;
use tribune_ordering::Order as _;
use tribune_state::backup::tokens::fingerprint;
use tribune_watch::ConfiguredWatch;

/// How often the agent checks whether the ACL tokens that it uses, or the leader, have changed.
/// After a change, it tells the leader again which tokens it uses.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The agent tells the leader which ACL tokens it uses, so that a restore does not remove them. If
/// sending that list has been failing for a long time, the agent retries at this interval instead
/// of every `CHECK_INTERVAL`.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// A restore replaces the cluster's ACL tokens with those of a backup, but normally keeps the
/// tokens that agents have reported to the leader as in use. If sending that report fails, the
/// agent retries every `CHECK_INTERVAL` for up to this long, so that the leader gets the report
/// soon after an outage ends. After that, the agent retries every `RETRY_INTERVAL`.
const RECOVERY_TIME: Duration = Duration::from_secs(3600);

/// Keeps the leader informed of the ACL tokens that this agent uses, so that a restore does not
/// remove them. Only hashes of the tokens' secrets are sent. Never returns.
pub async fn report(
    configs: watch::Receiver<Arc<RuntimeConfig>>,
    access: Arc<AgentAccess>,
    cluster: Arc<dyn Cluster>,
    local: Local,
) {
    // The list of tokens in use that the leader last received from this agent, and the Raft term at
    // that time. Setting this to `None` makes the loop send the list again.
    let mut reported = None;
    let mut accepted_at = Instant::now();
    loop {
        let config = configs.borrow().clone();
        let tokens = used_token_fingerprints(&config, &access, &local).await;
        let term = cluster.status().term;
        let mut pause = CHECK_INTERVAL;
        // Each new leader must be told which ACL tokens this agent uses. A new leader normally has
        // a new Raft term, but if the cluster was rebuilt from scratch, the term may happen to be
        // the same. So also send the tokens again after any period without a leader.
        if reported.is_some() && !cluster.contact().known_leader {
            reported = None;
        }
        let current = Some((tokens.clone(), term));
        if reported != current {
            reported = current;
            let signal = Signal::ReportTokens(config.node.name.as_str().into(), tokens);
            if let Err(error) = cluster.signal(signal, access.agent_token()).await {
                reported = None;
                pause = retry_pause(&error, accepted_at.elapsed());
            }
        }
        let is_accepted = reported.is_some();
        if is_accepted {
            accepted_at = Instant::now();
        }

        // Pause before looking again whether this agent's ACL tokens have changed. A restore from a
        // backup asks all agents which tokens they use, so that it does not delete those tokens. If
        // that request arrives during the pause, wake up and send the list at once.
        let is_requested = timeout(pause, access.report_request.notified())
            .await
            .is_ok();
        if is_requested {
            reported = None;
        }
    }
}

/// Returns how long to wait before repeating a failed attempt to send the leader the list of ACL
/// tokens that this agent uses.
///
/// Retries are quick at first, and slow down later. They slow down much sooner after
/// `UnknownRequest`. That error comes from a server with an older version of Tribune, and lasts
/// until the server is upgraded.
fn retry_pause(error: &ClusterError, failing_for: Duration) -> Duration {
    const OLD_SERVER_QUICK_RETRY_TIME: Duration = RETRY_INTERVAL;
    let is_old_server = *error == ClusterError::UnknownRequest;
    let quick_retry_time = if is_old_server {
        OLD_SERVER_QUICK_RETRY_TIME
    } else {
        RECOVERY_TIME
    };
    if failing_for > quick_retry_time {
        RETRY_INTERVAL
    } else {
        CHECK_INTERVAL
    }
}

/// Returns a hash of each token that this agent uses: its own tokens, and those of its `sync`
/// blocks, its watches, and its registered services and checks.
async fn used_token_fingerprints(
    config: &RuntimeConfig,
    access: &AgentAccess,
    local: &Local,
) -> Vec<u64> {
    let tokens = access.tokens.borrow().clone();
    let mut callers = vec![tokens.default, tokens.agent, tokens.files, tokens.dns];
    for block in &config.syncs {
        callers.push(block.token.expose().as_str().into());
    }
    let watches = config
        .watches
        .expose()
        .iter()
        .filter_map(|watch| ConfiguredWatch::parse(watch).ok());
    callers.extend(watches.map(|watch| watch.token.secret().into()));
    for registration in local.registrations().await {
        callers.push(registration.caller);
    }
    callers.order();
    callers.dedup();
    callers
        .iter()
        .map(|caller| fingerprint(caller.expose()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kept_tokens::BLIND_WAIT;

    #[test]
    fn a_report_is_repeated_within_the_wait_of_a_restore_until_the_refusal_lasts() {
        let minute = Duration::from_secs(60);
        assert!(2 * retry_pause(&ClusterError::NoLeader, minute) < BLIND_WAIT);
        assert_eq!(
            retry_pause(&ClusterError::NoLeader, 61 * minute),
            RETRY_INTERVAL
        );
        assert_eq!(
            retry_pause(&ClusterError::UnknownRequest, minute),
            RETRY_INTERVAL
        );
    }
}
