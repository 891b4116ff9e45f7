//! Connects the commands `sync` and `run` to their agent. They read keys from it, and tell it which
//! version of the keys they have applied, so that a rollout of new values can wait for them.
//! The agent forgets a status after its time to live (TTL), so a background task keeps repeating
//! it.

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

/// How often this process repeats its status report to the local agent, so that a restarted agent
/// soon has it again. The report says which KV values the process has written to files or passed to
/// a program.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);
/// This process reports to the local agent which KV values it has applied. Each report has a TTL,
/// after which the agent forgets the report.
///
/// `TTL_WHILE_RUNNING` is the TTL of the periodic reports. `TTL_AFTER_FAILURE` and
/// `TTL_AFTER_SUCCESS` are for the last report, which the process sends when it exits.
const TTL_WHILE_RUNNING: &str = "15s";
const TTL_AFTER_FAILURE: &str = "5s";
const TTL_AFTER_SUCCESS: &str = "0s";

const FORBIDDEN: u16 = 403;
const TOO_MANY_REQUESTS: u16 = 429;

/// Returns a function that sends read requests to the agent through `client`. The code that keeps
/// files or environment variables up to date uses it to fetch KV keys and other data.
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
        let (statuses, changes) = watch::channel(Vec::new());
        let task = tokio::spawn(boxed(keep_reporting(client.clone(), changes)));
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
        let ttl = if has_failed {
            TTL_AFTER_FAILURE
        } else {
            TTL_AFTER_SUCCESS
        };
        let _ = timeout(REPEAT_INTERVAL, send(&self.client, &statuses, ttl)).await;
    }
}

/// Keeps telling the local agent how up to date this process's synced KV keys are. Sends the
/// statuses from `changes` whenever they change, and at least every `REPEAT_INTERVAL`. Warns once
/// if the agent refuses them.
async fn keep_reporting(client: Client, mut changes: watch::Receiver<Vec<SyncStatus>>) {
    let mut has_warned = false;
    loop {
        let statuses = changes.borrow_and_update().clone();
        let refusal = send(&client, &statuses, TTL_WHILE_RUNNING).await;
        if !has_warned && let Some(error) = refusal {
            has_warned = true;
            let text = visible::line(&error.to_string()).into_owned();
            let _ = writeln!(stderr(), "Pushes will not wait for this node: {text}");
        }
        let _ = timeout(REPEAT_INTERVAL, changes.changed()).await;
    }
}

/// Sends each of `statuses` to the agent, to report how up to date this process's synced KV keys
/// are. If the agent responds to any with 403 or 429, returns the first of those errors. Other
/// errors are ignored, because the code that reads the keys already reports an unreachable agent.
async fn send(client: &Client, statuses: &[SyncStatus], ttl: &str) -> Option<Error> {
    let mut refusal = None;
    for status in statuses {
        let path = ("/v1/agent/sync", "");
        let sent = raw::send_with(client, "PUT", path, &[("ttl", ttl)], &json!(status)).await;
        if let Err(error) = sent
            && matches!(error.status(), Some(FORBIDDEN | TOO_MANY_REQUESTS))
        {
            refusal.get_or_insert(error);
        }
    }
    refusal
}
