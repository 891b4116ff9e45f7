//! Sends spans to the collector, one batch at a time, on a thread of its own.
//!
//! The thread works in rounds, and each round empties the queue of spans. If the collector is
//! unavailable, the batch is retried in a later round. Spans that are given up are counted in
//! `Losses`, and logged as one warning from time to time.
//!
//! Source: OTLP specification 1.5, "OTLP/HTTP".

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response};
use prost::Message as _;
use tribune_base::Failure;
use tribune_client::outside::{self, Limits};
use tribune_client::tls::Credentials;

use super::TraceSettings;
use super::otlp::{Attribute, ExportResponse, encode_request};
use crate::ids::random;
use crate::queue::{Batch, Losses, Queue};
use crate::worker::{NextRound, WakePriority, Worker};
use crate::{SetupError, lock};

/// How long spans accumulate in the queue before they are sent.
const GATHER_TIME: Duration = Duration::from_secs(1);
/// The limits on the duration of a request to the collector, and on the size of its response.
const LIMITS: Limits = Limits {
    time: Duration::from_secs(10),
    bytes: 64 << 10,
};
/// The maximum number of attempts to send one batch. After this many failures in a row, each
/// further batch gets only one attempt until the collector is back.
const ATTEMPTS_MAX: u32 = 5;
const BACKOFF_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) struct Exporter {
    settings: TraceSettings,
    /// The `service.name` of the spans, unless the settings contain one.
    default_name: Arc<Mutex<String>>,
    /// The spans that are being sent to the collector. After a temporary failure, they stay here
    /// until the next attempt. The batch is empty if its `count` is 0.
    batch: Batch,
    /// The number of failed attempts since the collector last accepted or rejected a batch.
    failures: u32,
    losses: Losses,
}

/// A temporary failure, after which the collector may still accept the same batch.
struct Outage {
    reason: String,
    retry_after: Duration,
}

impl Exporter {
    pub fn start(
        settings: TraceSettings,
        default_name: Arc<Mutex<String>>,
        queue: Arc<Queue>,
    ) -> Result<Worker, SetupError> {
        // Fail now if a TLS file is unusable. Each request loads the files again.
        Credentials::load(&settings.collector.tls)?;
        let mut exporter = Exporter {
            settings,
            default_name,
            batch: Batch::default(),
            failures: 0,
            losses: Losses::default(),
        };
        let round = Box::new(move |priority| exporter.run_round(&queue, priority));
        Worker::start("spans", GATHER_TIME, round).map_err(SetupError::Thread)
    }

    /// Sends all queued spans, warns of lost ones, and tells the thread when to run again.
    fn run_round(&mut self, queue: &Queue, priority: WakePriority) -> NextRound {
        let backoff = match self.export_all(queue) {
            Ok(()) => None,
            Err(outage) => Some(self.back_off(&outage, priority)),
        };
        if let Some((lost_spans, error)) = self.losses.take_report(priority) {
            let collector = self
                .settings
                .collector
                .url
                .authority()
                .map(|host| host.as_str());
            tracing::warn!(
                collector,
                lost_spans,
                error,
                "cannot send spans to the collector"
            );
        }
        match backoff {
            Some(time) => NextRound::AfterBackoff(time),
            None if self.losses.is_empty() => NextRound::OnDemand,
            // A warning about lost spans is being held back, because another one was logged
            // recently. Run again soon, so that it is logged even if no new spans arrive.
            None => NextRound::Soon,
        }
    }

    fn export_all(&mut self, queue: &Queue) -> Result<(), Outage> {
        // A batch that is left over from a failed attempt goes first.
        self.export_batch()?;
        for shard in queue.shards() {
            shard.take(&mut self.batch);
            self.losses.add(
                self.batch.dropped,
                "it takes spans more slowly than they come",
            );
            self.export_batch()?;
        }
        Ok(())
    }

    /// Sends the current batch of spans to the collector. After a temporary failure, this returns
    /// an error and keeps the batch for a retry. In all other cases, the batch is emptied.
    fn export_batch(&mut self) -> Result<(), Outage> {
        if self.batch.count == 0 {
            return Ok(());
        }
        let response = self.send().map_err(|error| Outage {
            reason: error.to_string(),
            retry_after: Duration::ZERO,
        })?;
        let reason = format!("its response has the status {}", response.status());
        match response.status().as_u16() {
            // The collector has accepted the request, but may have rejected some of its spans.
            200..300 => {
                let body = ExportResponse::decode(response.into_body()).unwrap_or_default();
                let rejection = body.partial_success.unwrap_or_default();
                let count = rejection.rejected_spans.min(self.batch.count);
                self.losses.add(
                    count,
                    &format!("it rejects them: {:.200}", rejection.error_message),
                );
            }
            // OTLP allows a retry only after these statuses.
            429 | 502..=504 => {
                return Err(Outage {
                    reason,
                    retry_after: outside::retry_after(response.headers()),
                });
            }
            _ => self.losses.add(self.batch.count, &reason),
        }
        self.clear_batch();
        self.failures = 0;
        Ok(())
    }

    /// Marks the batch as empty. Its other fields may still hold old data.
    fn clear_batch(&mut self) {
        self.batch.count = 0;
    }

    /// Sends the current batch. The TLS files are read for each request, so that they can be
    /// renewed without a restart.
    fn send(&self) -> Result<Response<Bytes>, Failure> {
        let TraceSettings {
            collector,
            service_name,
            resource,
            ..
        } = &self.settings;
        let name = service_name
            .clone()
            .unwrap_or_else(|| lock(&self.default_name).clone());
        let mut attributes = vec![Attribute::text("service.name", name)];
        attributes.extend(
            resource
                .iter()
                .map(|(key, value)| Attribute::text(key, value.clone())),
        );
        let mut request = Request::new(encode_request(attributes, &self.batch.bytes).into());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = collector.url.clone();
        *request.headers_mut() = collector.headers.clone();
        let content_type = HeaderValue::from_static("application/x-protobuf");
        request
            .headers_mut()
            .try_insert(CONTENT_TYPE, content_type)?;
        let trusted = Credentials::load(&collector.tls)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .build()?;
        runtime.block_on(outside::send(request, &trusted, LIMITS))
    }

    /// Counts a failed attempt, drops the batch if it will not be retried, and returns the pause
    /// before the next attempt.
    fn back_off(&mut self, outage: &Outage, priority: WakePriority) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let is_flushing_or_ending = priority >= WakePriority::Flush;
        if self.failures >= ATTEMPTS_MAX || is_flushing_or_ending {
            self.losses.add(self.batch.count, &outage.reason);
            self.clear_batch();
        }
        let pause_max = GATHER_TIME
            .saturating_mul(2_u32.saturating_pow(self.failures))
            .min(BACKOFF_TIME_MAX);
        // Add jitter, so that after an outage of the collector the proxies do not all retry at the
        // same moment.
        let random_fraction = (random() % 1000) as f64 / 1000.0;
        let pause = (pause_max / 2).mul_f64(1.0 + random_fraction);
        pause.max(outage.retry_after)
    }
}
