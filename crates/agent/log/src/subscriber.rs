//! The `tracing` subscriber, which turns the events of the whole process into log lines. It ignores
//! spans, which the agent does not use.

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};

use super::Log;
use super::format::Line;

impl Subscriber for Log {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        // `tracing` caches `always` and `never` for each callsite. That is safe here, because `Log`
        // rebuilds the cache whenever a log level changes.
        if self.enabled(metadata) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let mut level_max = self.level_max();
        // Other libraries log only warnings and errors, unless the level is TRACE.
        let is_ours = metadata.target().starts_with("tribune");
        if !is_ours && level_max != Level::TRACE {
            level_max = level_max.min(Level::WARN);
        }
        !metadata.is_span() && *metadata.level() <= level_max
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level_max().into())
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        // Spans are ignored, so all get the same id. An id must not be 0.
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        self.write(&Line::new(event));
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
