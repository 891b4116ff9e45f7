//! The settings for access logs and traces.

use super::block::{Block, SettingsError};
use crate::model::Secret;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessLogSettings {
    /// The path of the log file. `-` and `stdout` mean standard output, and `stderr` means standard
    /// error.
    pub path: String,
    pub format: LogFormat,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

#[derive(Clone, Debug, PartialEq)]
pub struct TracingSettings {
    /// The URL of a collector for OTLP over HTTP.
    pub otlp_endpoint: String,
    /// The fraction of new traces that is recorded, from 0 to 1.
    pub sample: f64,
    pub service_name: Option<String>,
    /// Headers that are sent to the trace collector, for example to pass a token.
    pub headers: Vec<(String, Secret)>,
    /// The file with the root certificates that verify the collector, instead of the system's.
    pub ca_file: Option<String>,
}

impl AccessLogSettings {
    /// Reads the block `access_log`, or returns `None` if `parent` has none.
    pub(super) fn read(parent: &mut Block<'_>) -> Result<Option<AccessLogSettings>, SettingsError> {
        let Some(mut block) = parent.block("access_log")? else {
            return Ok(None);
        };
        let formats = [("text", LogFormat::Text), ("json", LogFormat::Json)];
        let settings = AccessLogSettings {
            path: block.text("path")?.unwrap_or_else(|| "-".to_owned()),
            format: block.choice("format", &formats)?.unwrap_or_default(),
        };
        block.finish()?;
        Ok(Some(settings))
    }
}

impl TracingSettings {
    /// Reads the block `tracing`, or returns `None` if `parent` has none.
    pub(super) fn read(parent: &mut Block<'_>) -> Result<Option<TracingSettings>, SettingsError> {
        let Some(mut block) = parent.block("tracing")? else {
            return Ok(None);
        };
        let headers = block.pairs("headers")?.into_iter();
        let settings = TracingSettings {
            otlp_endpoint: block.required("otlp_endpoint")?,
            sample: block.optional("sample")?.unwrap_or(1.0),
            service_name: block.text("service_name")?,
            headers: headers
                .map(|(name, value)| (name.to_owned(), Secret::new(&value)))
                .collect(),
            ca_file: block.text("ca_file")?,
        };
        block.check_url("otlp_endpoint", &settings.otlp_endpoint)?;
        if !(0.0..=1.0).contains(&settings.sample) {
            return Err(block.error("sample", "must be a number from 0 to 1"));
        }
        block.finish()?;
        Ok(Some(settings))
    }
}
