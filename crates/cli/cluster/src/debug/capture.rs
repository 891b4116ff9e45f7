//! Writes the answers of an agent to files. The agent may be in trouble, so what fails is noted,
//! and the rest goes on.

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

/// How long answers may take beyond the duration.
const LATE_MAX: Duration = Duration::from_secs(20);

pub(super) struct Capture<'a> {
    client: Client,
    folder: &'a Path,
    targets: &'a [&'a str],
    duration: Duration,
    interval: Duration,
    /// By target.
    written_bytes: RefCell<HashMap<&'static str, usize>>,
    pub problems: RefCell<Vec<String>>,
}

type CaptureResult = Result<(), Box<dyn Error>>;

impl<'a> Capture<'a> {
    pub fn new(
        client: Client,
        folder: &'a Path,
        targets: &'a [&'a str],
        (duration, interval): (Duration, Duration),
    ) -> Self {
        let (written_bytes, problems) = Default::default();
        Capture {
            client,
            folder,
            targets,
            duration,
            interval,
            written_bytes,
            problems,
        }
    }

    pub async fn all(&self) {
        tokio::join!(
            self.target("agent", self.agent()),
            self.target(
                "host",
                self.fetch("host", "host.json", "/v1/agent/host?pretty")
            ),
            self.target(
                "members",
                self.fetch("members", "members.json", "/v1/agent/members")
            ),
            self.target("metrics", self.metrics()),
            self.target(
                "logs",
                self.follow("logs", "consul.log", "/v1/agent/monitor?loglevel=debug")
            ),
            self.target("pprof", self.profiles()),
        );
    }

    async fn target(&self, name: &str, work: impl Future<Output = CaptureResult>) {
        if !self.targets.contains(&name) {
            return;
        }
        let done = timeout(self.duration + LATE_MAX, work).await;
        if let Err(why) = done.unwrap_or_else(|_| Err("no answer in time".into())) {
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
            // Consul and earlier versions have no tables of routes.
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

    /// One folder for each interval, so that an early end keeps the earlier ones.
    async fn profiles(&self) -> CaptureResult {
        if self
            .client
            .get("/debug/pprof/")
            .await
            .is_err_and(|why| why.status() == Some(404))
        {
            return Err("set enable_debug = true and reload the agent to get profiles".into());
        }
        let mut next = Instant::now();
        let seconds = self.interval.as_secs();
        let end = next + self.duration;
        while next + self.interval <= end && Instant::now() < end {
            sleep_until(next).await;
            next += self.interval;
            let time = jiff::Timestamp::now()
                .strftime("%Y-%m-%dT%H-%M-%SZ")
                .to_string();
            fs::create_dir_all(self.folder.join(&time))?;
            let fetch = async |file: &str, name: String| {
                self.fetch(
                    "pprof",
                    &format!("{time}/{file}"),
                    &format!("/debug/pprof/{name}"),
                )
                .await
            };
            tokio::try_join!(
                fetch("heap.prof", "heap".to_owned()),
                fetch("goroutine.prof", "goroutine".to_owned()),
                fetch("profile.prof", format!("profile?seconds={seconds}")),
                fetch("trace.json", format!("trace?seconds={seconds}")),
            )?;
        }
        Ok(())
    }

    async fn fetch(&self, target: &'static str, file: &str, path: &str) -> CaptureResult {
        self.append(
            target,
            file,
            &self
                .client
                .get(path)
                .timeout(self.interval + LATE_MAX)
                .await?,
        )
    }

    /// Writes the lines of an answer without an end, for the duration.
    async fn follow(&self, target: &'static str, file: &str, path: &str) -> CaptureResult {
        self.append(target, file, &[])?;
        let follow = async {
            let mut stream = self.client.download(path).await?;
            let mut rest = Vec::new();
            while let Some(part) = stream.next().await?.filter(|_| rest.len() < FILE_BYTES_MAX) {
                rest.extend_from_slice(&part);
                let end = rest
                    .iter()
                    .rposition(|byte| *byte == b'\n')
                    .map_or(0, |at| at + 1);
                let lines = redact::log(&String::from_utf8_lossy(rest.drain(..end).as_slice()));
                self.append(target, file, lines.as_bytes())?;
            }
            Err("the agent has closed the stream".into())
        };
        timeout(self.duration, follow).await.unwrap_or(Ok(()))
    }

    fn append(&self, target: &'static str, file: &str, bytes: &[u8]) -> CaptureResult {
        let mut written = self.written_bytes.borrow_mut();
        let written = written.entry(target).or_default();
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
