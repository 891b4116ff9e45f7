//! The connection of `sync` and `run` to their agent: they read from it, and tell it what they have
//! applied. The agent forgets a status that is not repeated.

use std::io::{Write as _, stderr};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tribune_api::push::SyncStatus;
use tribune_api::visible;
use tribune_base::task::boxed;
use tribune_client::{Client, Error, raw};
use tribune_file_sync::inputs::Fetch;

/// How often the agent is told again which version of the keys this process has applied, so that a
/// restarted agent soon learns it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn fetch(client: &Client) -> Fetch {
    let client = client.clone();
    Arc::new(move |target| {
        let client = client.clone();
        Box::pin(async move { tribune_watch::fetch(&client, target).await })
    })
}

/// Runs a background task that keeps telling the local agent which version of the keys this process
/// has applied, or why it has failed to.
pub(super) struct Reporter {
    client: Client,
    statuses: watch::Sender<Vec<SyncStatus>>,
    task: JoinHandle<()>,
}

impl Reporter {
    pub fn start(client: &Client) -> Reporter {
        let (statuses, mut changes) = watch::channel(Vec::new());
        let sender = client.clone();
        let task = tokio::spawn(boxed(async move {
            let mut has_warned = false;
            loop {
                let statuses = changes.borrow_and_update().clone();
                let refusal = send(&sender, &statuses, "15s").await;
                if !has_warned && let Some(error) = refusal {
                    has_warned = true;
                    let text = visible::line(&error.to_string()).into_owned();
                    let _ = writeln!(stderr(), "Pushes will not wait for this node: {text}");
                }
                let _ = timeout(REPEAT_INTERVAL, changes.changed()).await;
            }
        }));
        Reporter {
            client: client.clone(),
            statuses,
            task,
        }
    }

    pub fn set(&self, statuses: impl IntoIterator<Item = SyncStatus>) {
        self.statuses.send_replace(statuses.into_iter().collect());
    }

    /// Stops the background task, and tells the agent to forget this process's sync statuses. If
    /// `has_failed` is true, the agent keeps them for a few more seconds. That gives the error time
    /// to reach the leader, which tracks whether each node has applied its keys.
    pub async fn end(self, has_failed: bool) {
        self.task.abort();
        let statuses = self.statuses.borrow().clone();
        let ttl = if has_failed { "5s" } else { "0s" };
        let _ = timeout(REPEAT_INTERVAL, send(&self.client, &statuses, ttl)).await;
    }
}

/// Tells the agent which version of the keys this process has applied. Returns the first error with
/// which the agent refuses a status (403 or 429). Other errors are ignored, because the code that
/// reads the keys already reports an unreachable agent.
async fn send(client: &Client, statuses: &[SyncStatus], ttl: &str) -> Option<Error> {
    let mut refusal = None;
    for status in statuses {
        let path = ("/v1/agent/sync", "");
        let sent = raw::send_with(client, "PUT", path, &[("ttl", ttl)], &json!(status)).await;
        if let Err(error) = sent
            && matches!(error.status(), Some(403 | 429))
        {
            refusal.get_or_insert(error);
        }
    }
    refusal
}
