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

/// Statuses are sent again at this interval, so that a restarted agent soon learns them.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn fetch(client: &Client) -> Fetch {
    let client = client.clone();
    Arc::new(move |target| {
        let client = client.clone();
        Box::pin(async move { tribune_watch::fetch(&client, target).await })
    })
}

/// Sends the current statuses to the agent from a background task.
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

    /// Stops reporting, and makes the agent drop the statuses. After a failure, the agent keeps
    /// them for a few seconds, so that the leader sees the error.
    pub async fn end(self, has_failed: bool) {
        self.task.abort();
        let statuses = self.statuses.borrow().clone();
        let ttl = if has_failed { "5s" } else { "0s" };
        let _ = timeout(REPEAT_INTERVAL, send(&self.client, &statuses, ttl)).await;
    }
}

/// Sends the statuses, and returns the first error with which the agent refuses one. Other errors
/// are ignored: if the agent is unreachable, reading the keys reports that.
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
