//! Builds the `Recorder` from the settings for access logs, traces and request ids.

use std::path::PathBuf;
use std::sync::Arc;

use tribune_request_log::{
    AccessLog, Collector, Format, Recorder, Sampling, SetupError, Sink, TraceSettings, Tracer,
};
use tribune_routes::settings::{AccessLogSettings, LogFormat, Settings, TracingSettings};

/// Starts the recorder. Returns `None` if access logs, traces and request ids are all off.
pub(crate) fn start(settings: &Settings) -> Result<Option<Arc<Recorder>>, SetupError> {
    let access_log = settings.access_log.as_ref().map(open_log).transpose()?;
    let tracer = settings.tracing.as_ref().map(start_tracer).transpose()?;
    if access_log.is_none() && tracer.is_none() && !settings.request_id {
        return Ok(None);
    }
    let recorder = Recorder {
        access_log,
        tracer,
        sets_request_id: settings.request_id,
    };
    Ok(Some(Arc::new(recorder)))
}

fn open_log(settings: &AccessLogSettings) -> Result<AccessLog, SetupError> {
    let sink = match &*settings.path {
        "-" | "stdout" => Sink::Stdout,
        "stderr" => Sink::Stderr,
        path => Sink::File(path.into()),
    };
    match settings.format {
        LogFormat::Text => AccessLog::open(sink, Format::Text),
        LogFormat::Json => AccessLog::open(sink, Format::Json),
    }
}

fn start_tracer(settings: &TracingSettings) -> Result<Tracer, SetupError> {
    let mut collector = Collector::at(&settings.otlp_endpoint)?;
    collector.tls.ca_file = settings.ca_file.as_ref().map(PathBuf::from);
    for (name, value) in &settings.headers {
        collector.set_header(name, value.expose())?;
    }
    let sampling = Sampling {
        ratio: settings.sample,
        follows_parent: true,
    };
    let service_name = settings.service_name.clone();
    let trace_settings = TraceSettings {
        collector,
        sampling,
        service_name,
        resource: Vec::new(),
    };
    Tracer::start(trace_settings, "tribune-lb")
}
