//! The background tasks of an agent while access control is on. Every agent reports to the leader
//! which permissions were used, and a server watches for the file that allows another bootstrap.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tribune_base::clock::wall_ms;
use tribune_base::task::spawn_blocking;
use tribune_cluster::{Cluster, ClusterError, Signal, Write};
use tribune_config::RuntimeConfig;
use tribune_local_services::Local;
use tribune_state::acl::{AclCommand, UsageReport};
use tribune_state::{Command, Index, Outcome};

use crate::agent_tokens::{AgentAccess, read_text};
use crate::missing_tokens;

/// The agent tells the leader which ACL permissions are used on it, so that operators can see which
/// permissions their tokens need. This is how often the agent checks whether it has something new
/// to tell, such as a permission that was used for the first time.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often the agent reports its use of ACL permissions to the leader if nothing but the usage
/// counts has changed.
const COUNTS_INTERVAL: Duration = Duration::from_secs(60);
/// How often the agent looks for services and checks that lack a valid token.
const MISSING_INTERVAL: Duration = Duration::from_secs(5);
/// The file in a server's data directory that allows another bootstrap.
///
/// Source: Consul 2.1 documentation, "Reset the ACL system".
const RESET_FILE: &str = "acl-bootstrap-reset";

/// Periodically tells the leader which ACL permissions have been used on this agent. On a server,
/// also watches for the file `acl-bootstrap-reset`, with which an operator allows another ACL
/// bootstrap. Never returns.
pub async fn run(
    configs: watch::Receiver<Arc<RuntimeConfig>>,
    access: Arc<AgentAccess>,
    cluster: Arc<dyn Cluster>,
    local: Local,
) {
    let mut known_counter_resets = 0;
    let mut counting_since_ms = wall_ms();
    let mut last_reported = None;
    let mut next_report_at = Instant::now();
    let mut parts_without_token = Vec::new();
    // The agent reports to the leader which of its services, checks and token settings lack a valid
    // ACL token. This holds the time at which it last computed that list, and its tokens at that
    // time. It computes the list again when the list is old or a token has changed.
    let mut last_token_check = None::<(Instant, _)>;
    loop {
        let config = configs.borrow().clone();
        allow_bootstrap(&config, &*cluster).await;

        // The report says since when the agent has been counting the uses of ACL permissions. If
        // the counters have been reset, move that start time to now.
        let (counter_resets, used_permission_count) = access.resolver.usage.version();
        if counter_resets != known_counter_resets {
            known_counter_resets = counter_resets;
            counting_since_ms = wall_ms();
        }

        let tokens = access.tokens.borrow().clone();
        let is_check_due = last_token_check
            .as_ref()
            .is_none_or(|(checked_at, checked_tokens)| {
                checked_at.elapsed() >= MISSING_INTERVAL || *checked_tokens != tokens
            });
        if is_check_due {
            parts_without_token = missing_tokens::all(&config, &tokens, &*cluster, &local).await;
            last_token_check = Some((Instant::now(), tokens.clone()));
        }

        // The report on used ACL permissions normally goes to the leader every `COUNTS_INTERVAL`.
        // It is sent at once if anything in the tuple `current` has changed. The tuple includes the
        // Raft term, because a new leader has not seen the earlier reports.
        let term = cluster.status().term;
        let current = (
            counter_resets,
            used_permission_count,
            term,
            tokens,
            parts_without_token.clone(),
        );
        let has_news = last_reported.as_ref() != Some(&current);
        if has_news || Instant::now() >= next_report_at {
            let report = UsageReport {
                node: config.node.name.as_str().into(),
                since_ms: counting_since_ms,
                missing_tokens: parts_without_token.clone(),
                uses: access.resolver.usage.all(),
            };
            let sent = cluster
                .signal(Signal::ReportUsage(Box::new(report)), access.agent_token())
                .await;
            // If sending the report on used permissions fails, the next iteration tries again. A
            // denial is treated like a success here, because a retry would only be denied again.
            if matches!(sent, Ok(_) | Err(ClusterError::Denied(_))) {
                last_reported = Some(current);
                next_report_at = Instant::now() + COUNTS_INTERVAL;
            }
        }
        sleep(REPORT_INTERVAL).await;
    }
}

/// If the bootstrap reset file exists, proposes its reset index to the cluster, and deletes the
/// file. This lets anyone who can write to a server's data directory bootstrap access control
/// again.
pub async fn allow_bootstrap(config: &RuntimeConfig, cluster: &dyn Cluster) {
    if !config.role.server {
        return;
    }
    let Some(data_dir) = &config.role.data_dir else {
        return;
    };
    let file = data_dir.join(RESET_FILE);
    let Ok((content, file)) = spawn_blocking(move || (read_text(&file), file)).await else {
        return;
    };
    let Ok(Some(text)) = content else {
        return;
    };
    let Ok(index) = text.trim().parse() else {
        return;
    };

    let command = Command::Acl(AclCommand::AllowBootstrap(Index(index)));
    // `index` is the number that the operator wrote into the file `acl-bootstrap-reset`. The
    // cluster allows another ACL bootstrap only if this number equals its bootstrap reset index.
    // The outcome is `Flag(true)` if the two were equal.
    match cluster.propose(command, Write::of_server()).await {
        Ok(Outcome::Flag(true)) => {
            tracing::warn!("anybody can now create a management token: run `tribune acl bootstrap`")
        }
        Ok(Outcome::Flag(false)) => {
            tracing::warn!(
                index,
                "{RESET_FILE} does not contain the reset index: it has no effect"
            )
        }
        _ => return,
    }
    let _ = tokio::fs::remove_file(file).await;
}
