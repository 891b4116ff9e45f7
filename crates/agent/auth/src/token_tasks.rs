//! What an agent does by itself while access control is on: it sends the leader its counts of used
//! permissions, and a server watches for the file that allows another bootstrap.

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

/// How soon the leader learns of a permission that is used for the first time.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How soon it learns of higher counts.
const COUNTS_INTERVAL: Duration = Duration::from_secs(60);
/// How soon it learns of a service without a valid token.
const MISSING_INTERVAL: Duration = Duration::from_secs(5);
/// Source: Consul 2.1 documentation, "Reset the ACL system".
const RESET_FILE: &str = "acl-bootstrap-reset";

pub async fn run(
    configs: watch::Receiver<Arc<RuntimeConfig>>,
    access: Arc<AgentAccess>,
    cluster: Arc<dyn Cluster>,
    local: Local,
) {
    let mut since = (0, wall_ms());
    let mut reported = None;
    let mut due = Instant::now();
    let mut missing_tokens = Vec::new();
    let mut checked = None::<(Instant, _)>;
    loop {
        let config = configs.borrow().clone();
        allow_bootstrap(&config, &*cluster).await;
        let version = access.resolver.usage.version();
        if version.0 != since.0 {
            since = (version.0, wall_ms());
        }
        let tokens = access.tokens.borrow().clone();
        if checked
            .as_ref()
            .is_none_or(|(at, old)| at.elapsed() >= MISSING_INTERVAL || *old != tokens)
        {
            missing_tokens = missing_tokens::all(&config, &tokens, &*cluster, &local).await;
            checked = Some((Instant::now(), tokens.clone()));
        }
        let state = Some((
            version,
            cluster.status().term,
            tokens,
            missing_tokens.clone(),
        ));
        if state != reported || Instant::now() >= due {
            let report = UsageReport {
                node: config.node.name.as_str().into(),
                since_ms: since.1,
                missing_tokens: missing_tokens.clone(),
                uses: access.resolver.usage.all(),
            };
            let sent = cluster
                .signal(Signal::ReportUsage(Box::new(report)), access.agent_token())
                .await;
            if matches!(sent, Ok(_) | Err(ClusterError::Denied(_))) {
                reported = state;
                due = Instant::now() + COUNTS_INTERVAL;
            }
        }
        sleep(REPORT_INTERVAL).await;
    }
}

/// Whoever can write the data directory of a server may bootstrap again.
pub async fn allow_bootstrap(config: &RuntimeConfig, cluster: &dyn Cluster) {
    let Some(folder) = config.role.data_dir.as_ref().filter(|_| config.role.server) else {
        return;
    };
    let file = folder.join(RESET_FILE);
    let Ok((Ok(Some(text)), file)) = spawn_blocking(move || (read_text(&file), file)).await else {
        return;
    };
    let Ok(index) = text.trim().parse() else {
        return;
    };
    match cluster
        .propose(
            Command::Acl(AclCommand::AllowBootstrap(Index(index))),
            Write::of_server(),
        )
        .await
    {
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
