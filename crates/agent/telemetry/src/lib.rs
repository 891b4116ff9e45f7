//! The agent's metrics as clients see them: names with their prefix, filters, and output formats.
//! The registry of `metrics` does the counting.
//!
//! Source: Consul 2.1 documentation, "Agent telemetry" and "Telemetry parameters";
//! transcripts/agent/node.txt, transcripts/agent/metrics.txt.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod filter;
pub mod profile;
mod prometheus;
mod statsd;
mod statsd_sender;
mod summary;

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tribune_api::agent::metrics::MetricsSummary;
use tribune_base::task::{Task, boxed};
use tribune_config::runtime::TelemetryConfig;
use tribune_metrics::{INTERVAL, Registry, Snapshot};
use tribune_os::clock::unix_time;

use self::filter::Filter;
use self::statsd::Dialect;
pub use self::statsd_sender::Collector;

/// How long shutdown waits for the last metrics to be sent to the collectors.
const END_TIME_MAX: Duration = Duration::from_secs(1);

/// The metrics of this agent.
#[derive(Debug)]
pub struct Telemetry {
    registry: Registry,
    names: Names,
    /// The value of `prometheus_retention_time`. Zero disables the Prometheus output.
    prometheus_retention: Duration,
    filter: RwLock<Filter>,
}

/// The parts that are put in front of metric names.
#[derive(Clone, Debug)]
struct Names {
    prefix: String,
    /// The host name, which goes in front of the names of gauges. Empty if `disable_hostname` is
    /// set.
    hostname: String,
}

impl Names {
    fn dotted(&self, name: &str) -> String {
        joined(&[&self.prefix, name])
    }

    fn dotted_gauge(&self, name: &str) -> String {
        joined(&[&self.prefix, &self.hostname, name])
    }
}

/// Joins the non-empty parts with dots.
fn joined(parts: &[&str]) -> String {
    let parts: Vec<&str> = parts
        .iter()
        .copied()
        .filter(|part| !part.is_empty())
        .collect();
    parts.join(".")
}

impl Telemetry {
    /// Creates the telemetry for a registry. `hostname` is the host name of the machine.
    pub fn new(registry: Registry, config: &TelemetryConfig, hostname: &str) -> Telemetry {
        let hostname = if config.disable_hostname {
            String::new()
        } else {
            hostname.to_owned()
        };
        Telemetry {
            registry,
            names: Names {
                prefix: config.metrics_prefix.clone(),
                hostname,
            },
            prometheus_retention: config.prometheus_retention,
            filter: RwLock::new(Filter::new(config)),
        }
    }

    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Applies the filters of another configuration; other settings need a restart.
    pub fn reload(&self, config: &TelemetryConfig) {
        let mut filter = self.filter.write().unwrap_or_else(PoisonError::into_inner);
        *filter = Filter::new(config);
    }

    /// Returns the metrics of the last completed interval, for the JSON API.
    pub fn summary(&self) -> MetricsSummary {
        summary::summary(&self.snapshot(), &self.names, unix_time().as_secs())
    }

    /// Renders the metrics in Prometheus' text format, or returns `None` if that output is
    /// disabled.
    pub fn prometheus(&self) -> Option<String> {
        if self.prometheus_retention.is_zero() {
            return None;
        }
        Some(prometheus::text(&self.snapshot(), &self.names.prefix))
    }

    /// Renders the last completed interval with one line per series, for the dump on SIGUSR1.
    pub fn dump(&self) -> String {
        summary::dump(&self.snapshot(), &self.names, unix_time().as_secs())
    }

    /// Renders the last completed interval as statsd lines for a collector.
    fn lines(&self, dialect: &Dialect) -> Vec<String> {
        statsd::lines(&self.snapshot(), &self.names, dialect)
    }

    /// Returns a receiver that is notified at the end of each ten-second interval over which
    /// metrics are aggregated.
    pub fn intervals(&self) -> watch::Receiver<usize> {
        self.registry.intervals()
    }

    /// Starts a new interval whenever the wall clock reaches a multiple of ten seconds, and sends
    /// the metrics of the completed interval to the collectors.
    pub fn run(self: Arc<Self>, collectors: Vec<Collector>, shutdown: CancellationToken) -> Task {
        Box::pin(self.rotate_and_send(collectors, shutdown))
    }

    async fn rotate_and_send(
        self: Arc<Self>,
        collectors: Vec<Collector>,
        shutdown: CancellationToken,
    ) {
        let mut senders = JoinSet::new();
        for collector in collectors {
            senders.spawn(boxed(collector.run(self.clone(), shutdown.clone())));
        }
        let end_of_interval = || tokio::time::sleep(INTERVAL.saturating_sub(elapsed_in_interval()));
        while shutdown
            .run_until_cancelled(end_of_interval())
            .await
            .is_some()
        {
            self.registry.rotate();
        }
        // The agent is exiting. End the current interval early, and give the sending tasks a moment
        // to deliver its metrics.
        self.registry.rotate();
        let all_sent = async { while senders.join_next().await.is_some() {} };
        let _ = timeout(END_TIME_MAX, all_sent).await;
    }

    /// Returns the registry's metrics, without those that the configured filter excludes.
    fn snapshot(&self) -> Snapshot {
        let filter = self
            .filter
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let mut snapshot = self.registry.snapshot();
        let allows = |name: &str| filter.allows(&self.names.dotted(name));
        snapshot.gauges.retain(|gauge| allows(gauge.name));
        snapshot.counters.retain(|reading| allows(reading.name));
        snapshot.samples.retain(|reading| allows(reading.name));
        snapshot
    }
}

/// Returns the time since the current interval began. Metrics are aggregated over intervals of the
/// length `INTERVAL`, which are aligned with the wall clock.
///
/// The caller sleeps for the rest of the interval, and may wake slightly early. The result is
/// capped so that the following sleep lasts at least 100 ms. The caller then gets past the boundary
/// with one extra, short interval, instead of several tiny ones.
fn elapsed_in_interval() -> Duration {
    let elapsed_ns = u64::try_from(unix_time().as_nanos() % INTERVAL.as_nanos()).unwrap_or(0);
    let elapsed_max = INTERVAL.saturating_sub(Duration::from_millis(100));
    Duration::from_nanos(elapsed_ns).min(elapsed_max)
}

#[cfg(test)]
pub(crate) mod tests;
