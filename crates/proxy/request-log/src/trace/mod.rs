//! Distributed traces: each proxy adds one span to a request's trace, and sends it to a collector.

mod context;
mod environment;
mod exporter;
mod otlp;
mod settings;
mod span;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex};

use hyper::HeaderMap;

pub(crate) use self::context::SpanContext;
pub use self::environment::traces_of_environment;
use self::exporter::Exporter;
pub use self::settings::{Collector, Sampling, TraceSettings};
pub use self::span::SpanKind;
use crate::queue::Queue;
use crate::record::Summary;
use crate::worker::Worker;
use crate::{SetupError, lock};

/// Starts and ends the spans of requests. Finished spans wait in `queue`, from which the thread
/// `worker` sends them to the collector.
pub struct Tracer {
    sampling: Sampling,
    /// The `service.name` of the spans, unless the settings contain one. It is behind a mutex
    /// because `set_default_name` can change it while the thread that sends the spans reads it.
    default_name: Arc<Mutex<String>>,
    queue: Arc<Queue>,
    pub(crate) worker: Worker,
}

impl Tracer {
    /// Starts the thread that sends spans. `default_name` is the `service.name` of the spans,
    /// unless the settings contain one.
    ///
    /// # Errors
    /// Fails if a TLS file cannot be used, or if the thread cannot be started.
    pub fn start(settings: TraceSettings, default_name: &str) -> Result<Tracer, SetupError> {
        let sampling = settings.sampling;
        let shard_count = 1;
        let queue = Arc::new(Queue::new(shard_count));
        let default_name = Arc::new(Mutex::new(default_name.to_owned()));
        let worker = Exporter::start(settings, default_name.clone(), queue.clone())?;
        Ok(Tracer {
            sampling,
            default_name,
            queue,
            worker,
        })
    }

    pub fn set_default_name(&self, name: &str) {
        name.clone_into(&mut lock(&self.default_name));
    }

    /// Starts the span of a request, and rewrites its `traceparent` header. Only a trusted client
    /// may decide whether the trace is recorded.
    pub(crate) fn begin(&self, headers: &mut HeaderMap, is_trusted: bool) -> SpanContext {
        SpanContext::continue_in(headers, self.sampling, is_trusted)
    }

    /// Queues the span of a finished request for sending, if the request was sampled.
    pub(crate) fn end(&self, summary: &Summary<'_>) {
        if let Some(span) = span::of(summary) {
            self.queue.push(&otlp::encode_span(span), &self.worker);
        }
    }
}
