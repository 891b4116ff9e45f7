//! The link from a proxy's own process to its agent: one stream of updates, which it opens again
//! whenever that ends.

use std::time::Duration;

use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tribune_client::{Client, raw};
use tribune_mesh::plan::{FORMAT, HEARTBEAT_INTERVAL, Report, Update};
use tribune_runtime::task::{Task, boxed};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Room for the instances of a service with tens of thousands of them.
const LINE_BYTES_MAX: usize = 256 << 20;

/// Passes the updates for a proxy on. `parameter` names it. Returns only if the agent refuses it
/// before the first update.
pub fn follow(
    client: Client,
    parameter: (&'static str, String),
    updates: mpsc::Sender<Update>,
) -> Task<String> {
    boxed(async move {
        let (mut has_started, mut last_error) = (false, String::new());
        let format = FORMAT.to_string();
        loop {
            let parameters = [(parameter.0, &*parameter.1), ("format", &*format)];
            let why = match raw::stream(&client, "/v1/agent/connect/updates", &parameters).await {
                Ok(download) => {
                    if !std::mem::take(&mut last_error).is_empty() {
                        tracing::info!("the proxy is connected to its agent again");
                    }
                    has_started = true;
                    read(download, &updates).await
                }
                Err(error) if !has_started && matches!(error.status(), Some(400 | 403 | 404)) => {
                    return error.to_string();
                }
                Err(error) => error.to_string(),
            };
            if why != last_error {
                tracing::warn!(why, "the proxy gets no updates: it continues with what it has");
                last_error = why;
            }
            sleep(RETRY_PAUSE).await;
        }
    })
}

/// Returns why the stream has ended.
async fn read(mut download: tribune_client::Download, updates: &mpsc::Sender<Update>) -> String {
    let mut line = Vec::new();
    while line.len() <= LINE_BYTES_MAX {
        let Ok(Ok(Some(part))) = timeout(HEARTBEAT_INTERVAL * 3, download.next()).await else {
            return "the agent has ended the stream, or is silent".to_owned();
        };
        for piece in part.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(piece);
            if line == b"\n" {
                line.clear();
            } else if line.ends_with(b"\n") {
                let unknown = |_| {
                    Update::Problem(
                        "the agent has sent an unknown update: upgrade the proxy".to_owned(),
                    )
                };
                // Without a receiver, the process is ending.
                let _ = updates
                    .send(Update::from_line(&std::mem::take(&mut line)).unwrap_or_else(unknown))
                    .await;
            }
        }
    }
    format!("an update is longer than {LINE_BYTES_MAX} bytes")
}

pub fn reporter(client: Client) -> Box<dyn Fn(Report) -> Task + Send> {
    Box::new(move |report| {
        let client = client.clone();
        boxed(async move {
            if let Err(error) =
                raw::send(&client, "PUT", "/v1/agent/connect/report", "", &json!(report)).await
            {
                tracing::debug!(%error, "cannot report to the agent");
            }
        })
    })
}
