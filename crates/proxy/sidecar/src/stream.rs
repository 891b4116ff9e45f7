//! Connects a mesh proxy that runs as its own process to its agent.
//!
//! The proxy receives its configuration as one long HTTP response, with one update per line, and
//! reopens that stream whenever it ends. It sends its reports as separate requests.

use std::time::Duration;

use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tribune_api::messages::unknown_local_service;
use tribune_base::task::{Task, boxed};
use tribune_client::{Client, Download, Error, raw};
use tribune_mesh_model::plan::FORMAT;
use tribune_mesh_model::stream::{HEARTBEAT_INTERVAL, Report, Update};

use crate::Reporter;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The size limit of one update, which is enough for a service with tens of thousands of instances.
const LINE_BYTES_MAX: usize = 256 << 20;
/// How long the agent may report the proxy as unknown before the proxy counts as deregistered. An
/// agent that has lost its data needs time to get its services registered again.
const UNREGISTERED_TIME_MAX: Duration = Duration::from_secs(30);

/// The stream counts as broken after this many heartbeat intervals without data.
const SILENT_INTERVALS_MAX: u32 = 3;

/// How a proxy identifies itself to its agent.
pub enum ProxyName {
    /// The id of the proxy's registration.
    Registered(String),
    /// The proxy is not registered with the agent. Instead, it builds its own service definition
    /// from its command-line flags, and sends this JSON to the agent when it connects.
    Described(String),
}

/// Passes the updates from the agent on to a proxy, and reconnects whenever the stream ends. The
/// task returns only if the agent refuses the proxy before the first stream has opened.
pub fn follow(client: Client, name: ProxyName, updates: mpsc::Sender<Update>) -> Task<Error> {
    boxed(async move {
        let mut has_ever_connected = false;
        // The last logged reason for getting no updates. It is `None` while the stream works.
        let mut last_warning: Option<String> = None;
        // The time of the first 404 in the current run of 404 responses. The agent answers with 404
        // if it does not know this proxy.
        let mut unknown_since = None;
        loop {
            let why = match open(&client, &name, has_ever_connected).await {
                Ok(download) => {
                    if last_warning.take().is_some() {
                        tracing::info!("the proxy is connected to its agent again");
                    }
                    has_ever_connected = true;
                    unknown_since = None;
                    read(download, &updates).await
                }
                Err(error)
                    if !has_ever_connected && matches!(error.status(), Some(400 | 403 | 404)) =>
                {
                    return error;
                }
                Err(error) => {
                    if error.status() == Some(404) {
                        unknown_since.get_or_insert_with(Instant::now);
                    } else {
                        unknown_since = None;
                    }
                    error.to_string()
                }
            };

            if unknown_since.is_some_and(|since| since.elapsed() >= UNREGISTERED_TIME_MAX) {
                unknown_since = None;
                // Sending fails only if the receiver is gone, which means that the process is
                // exiting.
                let _ = updates.send(Update::Unregistered).await;
            }
            if last_warning.as_ref() != Some(&why) {
                tracing::warn!(
                    why,
                    "the proxy gets no updates from its agent, and keeps its last configuration"
                );
                last_warning = Some(why);
            }
            sleep(RETRY_PAUSE).await;
        }
    })
}

/// Opens the stream of updates. `is_running` tells the agent that the proxy is reconnecting.
async fn open(client: &Client, name: &ProxyName, is_running: bool) -> Result<Download, Error> {
    const ROUTE: &str = "/v1/agent/connect/updates";
    let (proxy_param, proxy_value) = match name {
        ProxyName::Registered(id) => ("id", id.as_str()),
        ProxyName::Described(json) => ("service", json.as_str()),
    };
    let format = FORMAT.to_string();
    let mut params = vec![(proxy_param, proxy_value), ("format", &format)];
    if is_running {
        params.push(("running", "true"));
    }
    // A 404 means either that the agent does not know this proxy, or that it is too old to know a
    // query parameter. The text of the error tells the two apart.
    let is_unknown_proxy = |error: &Error| {
        error
            .to_string()
            .contains(&unknown_local_service(proxy_value))
    };
    match raw::stream(client, ROUTE, &params).await {
        // The gRPC port of an older agent answers with 404 if it does not know `format` (which asks
        // for a newer encoding of the configuration) or `running`. Try again without these two
        // query parameters.
        Err(error) if error.status() == Some(404) && !is_unknown_proxy(&error) => {
            raw::stream(client, ROUTE, &[(proxy_param, proxy_value)]).await
        }
        opened => opened,
    }
}

/// Passes on the updates of one stream. Returns the reason why the stream has ended.
async fn read(mut download: Download, updates: &mpsc::Sender<Update>) -> String {
    let silence_max = HEARTBEAT_INTERVAL * SILENT_INTERVALS_MAX;
    let mut line = Vec::new();
    while line.len() <= LINE_BYTES_MAX {
        let Ok(Ok(Some(part))) = timeout(silence_max, download.next()).await else {
            return "the agent has ended the stream, or is silent".to_owned();
        };
        for piece in part.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(piece);
            if line == b"\n" {
                // An empty line carries no update.
                line.clear();
            } else if line.ends_with(b"\n") {
                let update = decode_update(&std::mem::take(&mut line));
                // Sending fails only if the receiver is gone, which means that the process is
                // exiting.
                let _ = updates.send(update).await;
            }
        }
    }
    format!("an update is longer than {LINE_BYTES_MAX} bytes")
}

fn decode_update(line: &[u8]) -> Update {
    Update::from_line(line).unwrap_or_else(|_| {
        Update::Problem("the agent has sent an unknown update: upgrade the proxy".to_owned())
    })
}

/// Returns a function that sends a report to the agent. A failure is only logged.
pub fn reporter(client: Client) -> Box<Reporter> {
    Box::new(move |report| {
        let client = client.clone();
        boxed(async move {
            if let Err(error) = send_report(&client, report).await {
                tracing::debug!(%error, "cannot report to the agent");
            }
        })
    })
}

async fn send_report(client: &Client, report: Report) -> Result<(), Error> {
    const ROUTE: &str = "/v1/agent/connect/report";
    let sent = raw::send(client, "PUT", ROUTE, "", &json!(report)).await;
    match (sent, report) {
        // An older agent refuses `Report::Traffic`. Fall back to `Report::Calls`, which has only
        // the numbers of received calls, without latencies or causes of failure.
        (Err(error), Report::Traffic(calls))
            if error.status() == Some(400) && !calls.received.is_empty() =>
        {
            let counts = calls.counts();
            let older_report = json!(Report::Calls(calls.service, counts));
            raw::send(client, "PUT", ROUTE, "", &older_report)
                .await
                .map(drop)
        }
        (sent, _) => sent.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};

    use super::*;

    #[tokio::test]
    async fn an_agent_that_refuses_the_format_is_asked_without_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let config = tribune_client::Config::new(listener.local_addr().unwrap().to_string());
        let agent = std::thread::spawn(move || {
            ["404 No", "200 OK"].map(|status| {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let rest = "Content-Length: 0\r\nConnection: close\r\n\r\n";
                write!(stream, "HTTP/1.1 {status}\r\n{rest}").unwrap();
                head[0].contains("format=")
            })
        });
        assert!(
            open(
                &Client::new(config).unwrap(),
                &ProxyName::Registered("web".into()),
                true
            )
            .await
            .is_ok()
        );
        assert_eq!(agent.join().unwrap(), [true, false]);
    }
}
