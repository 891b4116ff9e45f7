//! Collects the data for the `debug` command, by writing an agent's responses to files.
//!
//! A *target* is one kind of data, such as `logs` or `metrics`. All targets are captured
//! concurrently in one task. The agent may be in trouble, so a target that fails is recorded as a
//! problem, and the other targets continue.

use std::cell::RefCell;
use std::collections::HashMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};
use tribune_client::Client;

use super::{FILE_BYTES_MAX, redact};

/// How much longer than the requested capture time a response may take.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

pub(super) struct Capture<'a> {
    client: Client,
    folder: &'a Path,
    /// The names of the kinds of data that the user has selected.
    targets: &'a [&'a str],
    timing: Timing,
    /// The bytes written so far for each kind of data that `debug` captures, such as `logs` or
    /// `metrics`.
    written_bytes: RefCell<HashMap<&'static str, usize>>,
    /// One message for each target that could not be captured completely.
    pub problems: RefCell<Vec<String>>,
}

#[derive(Clone, Copy)]
pub(super) struct Timing {
    /// How long the whole capture runs.
    pub duration: Duration,
    /// The time between two sets of profiles.
    pub interval: Duration,
}

type CaptureResult = Result<(), Box<dyn Error>>;

impl<'a> Capture<'a> {
    pub fn new(client: Client, folder: &'a Path, targets: &'a [&'a str], timing: Timing) -> Self {
        Capture {
            client,
            folder,
            targets,
            timing,
            written_bytes: RefCell::default(),
            problems: RefCell::default(),
        }
    }

    /// Captures all selected targets, and returns when each has finished or failed.
    pub async fn all(&self) {
        tokio::join!(
            self.run_if_selected("agent", self.agent()),
            self.run_if_selected(
                "host",
                self.fetch("host", "host.json", "/v1/agent/host?pretty")
            ),
            self.run_if_selected(
                "members",
                self.fetch("members", "members.json", "/v1/agent/members")
            ),
            self.run_if_selected("metrics", self.metrics()),
            self.run_if_selected(
                "logs",
                self.follow("logs", "consul.log", "/v1/agent/monitor?loglevel=debug")
            ),
            self.run_if_selected("pprof", self.profiles()),
        );
    }

    async fn run_if_selected(&self, name: &str, work: impl Future<Output = CaptureResult>) {
        if !self.targets.contains(&name) {
            return;
        }
        let outcome = timeout(self.timing.duration + GRACE_PERIOD, work).await;
        if let Err(why) = outcome.unwrap_or_else(|_| Err("no answer in time".into())) {
            self.problems.borrow_mut().push(format!("{name}: {why}"));
        }
    }

    async fn agent(&self) -> CaptureResult {
        let answer = self.client.get("/v1/agent/self").await?;
        self.append("agent", "agent.json", redact::agent(&answer)?.as_bytes())?;
        match self
            .client
            .get("/v1/agent/load-balancers/routes?pretty")
            .await
        {
            Ok(tables) => self.append("agent", "routes.json", redact::routes(&tables).as_bytes()),
            // Consul and earlier versions of Tribune do not have this endpoint.
            Err(why) if why.status() == Some(404) => Ok(()),
            Err(why) => Err(format!("the routes of its load balancers: {why}").into()),
        }
    }

    async fn metrics(&self) -> CaptureResult {
        self.fetch("metrics", "metrics.json", "/v1/agent/metrics")
            .await?;
        self.append("metrics", "metrics.json", b"\n")?;
        self.follow("metrics", "metrics.json", "/v1/agent/metrics/stream")
            .await
    }

    /// Writes the profiles of each interval to their own directory, so that an interrupted capture
    /// keeps the earlier ones.
    async fn profiles(&self) -> CaptureResult {
        let index_page = self.client.get("/debug/pprof/").await;
        if index_page.is_err_and(|error| error.status() == Some(404)) {
            return Err("set enable_debug = true and reload the agent to get profiles".into());
        }
        let Timing { duration, interval } = self.timing;
        let seconds = interval.as_secs();
        let mut next_start = Instant::now();
        let end = next_start + duration;
        while next_start + interval <= end && Instant::now() < end {
            sleep_until(next_start).await;
            next_start += interval;
            let directory = jiff::Timestamp::now()
                .strftime("%Y-%m-%dT%H-%M-%SZ")
                .to_string();
            fs::create_dir_all(self.folder.join(&directory))?;
            tokio::try_join!(
                self.fetch_profile(&directory, "heap.prof", "heap".to_owned()),
                self.fetch_profile(&directory, "goroutine.prof", "goroutine".to_owned()),
                self.fetch_profile(
                    &directory,
                    "profile.prof",
                    format!("profile?seconds={seconds}")
                ),
                self.fetch_profile(&directory, "trace.json", format!("trace?seconds={seconds}")),
            )?;
        }
        Ok(())
    }

    async fn fetch_profile(&self, directory: &str, file: &str, endpoint: String) -> CaptureResult {
        let file = format!("{directory}/{file}");
        self.fetch("pprof", &file, &format!("/debug/pprof/{endpoint}"))
            .await
    }

    /// Requests `path` once, and appends the response to `file`.
    async fn fetch(&self, target: &'static str, file: &str, path: &str) -> CaptureResult {
        let time_max = self.timing.interval + GRACE_PERIOD;
        let body = self.client.get(path).timeout(time_max).await?;
        self.append(target, file, &body)
    }

    /// Appends the lines of a streaming response to `file` until the capture ends.
    async fn follow(&self, target: &'static str, file: &str, path: &str) -> CaptureResult {
        // Create the file even if the agent sends nothing.
        self.append(target, file, &[])?;
        let copy_lines = async {
            let mut stream = self.client.download(path).await?;
            let mut pending = Vec::new();
            while let Some(chunk) = stream.next().await? {
                if pending.len() >= FILE_BYTES_MAX {
                    break;
                }
                pending.extend_from_slice(&chunk);
                // Only complete lines can be redacted.
                let Some(last_newline) = pending.iter().rposition(|byte| *byte == b'\n') else {
                    continue;
                };
                let lines: Vec<u8> = pending.drain(..=last_newline).collect();
                let lines = redact::log(&String::from_utf8_lossy(&lines));
                self.append(target, file, lines.as_bytes())?;
            }
            Err("the agent has closed the stream".into())
        };
        // The timeout is the normal end of the capture, not a failure.
        timeout(self.timing.duration, copy_lines)
            .await
            .unwrap_or(Ok(()))
    }

    /// Appends to `file`. Fails once all files of `target` together would exceed `FILE_BYTES_MAX`.
    fn append(&self, target: &'static str, file: &str, bytes: &[u8]) -> CaptureResult {
        let mut written_by_target = self.written_bytes.borrow_mut();
        let written = written_by_target.entry(target).or_default();
        *written += bytes.len();
        if *written > FILE_BYTES_MAX {
            return Err(format!("the limit of {} MiB is reached", FILE_BYTES_MAX >> 20).into());
        }
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.folder.join(file))?;
        Ok(file.write_all(bytes)?)
    }
}
