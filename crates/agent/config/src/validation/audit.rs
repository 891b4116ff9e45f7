//! Reads the `audit` block. Any mistake in it is an error rather than a warning, because it would
//! otherwise go unnoticed until somebody needs the audit log. Each `sink "NAME" { ... }` inside
//! the block describes one file that the log is written to.
//!
//! Source: Consul 2.1 documentation, "Log parameters".

use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Map, Value as Json};
use tribune_api::duration::GoDuration;

use crate::error::Findings;
use crate::settings::Settings;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditConfig {
    /// The files that the audit log is written to. The list is empty if audit logging is turned
    /// off.
    pub sinks: Vec<AuditSink>,
    /// Whether the audit log also records ordinary read requests. Writes, and reads that return
    /// secrets, are recorded either way.
    pub has_reads: bool,
}

/// One file of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditSink {
    pub path: PathBuf,
    /// The Unix permissions of the file.
    pub mode: u32,
    /// Whether the agent refuses requests while it cannot write to this file.
    pub is_enforced: bool,
    /// How often the file is rotated. The `rotate_` fields work as they do for the agent's own log.
    pub rotate_duration: Duration,
    pub rotate_bytes: u64,
    pub rotate_files_max: i64,
}

pub fn read(settings: &Settings, findings: &mut Findings) -> AuditConfig {
    if !settings.get::<bool>("audit.enabled") {
        return AuditConfig::default();
    }
    let blocks: Vec<Json> = settings.get("audit.sink");
    let mut named_sinks: Vec<_> = blocks
        .iter()
        .filter_map(Json::as_object)
        .flatten()
        .collect();
    // Without any `sink` block, there is one sink with the default settings.
    let default_sink = (&"default".to_owned(), &Json::Object(Map::new()));
    if named_sinks.is_empty() {
        named_sinks.push(default_sink);
    }
    // Dev mode does not use the data directory, so a sink has no default path there.
    let data_dir: Option<PathBuf> = if settings.is_dev() {
        None
    } else {
        settings.get("data_dir")
    };
    let default_path = data_dir.map(|dir| dir.join("audit/audit.json"));

    let mut sinks: Vec<AuditSink> = Vec::new();
    for (name, block) in named_sinks {
        match read_sink(block, default_path.clone()) {
            Ok(sink) if sinks.iter().any(|other| other.path == sink.path) => {
                findings.rule(format!("audit.sink {name:?}: another sink has its path"));
            }
            Ok(sink) => sinks.push(sink),
            // Outside dev mode, a sink lacks a path only if `data_dir` is not set. Another file or
            // a flag may still set it. If none does, the missing `data_dir` is reported as an error
            // of its own.
            Err(SinkError::NoPath) if !settings.is_dev() => {}
            Err(error) => findings.rule(format!("audit.sink {name:?}: {error}")),
        }
    }
    AuditConfig {
        sinks,
        has_reads: settings.get("audit.reads"),
    }
}

#[derive(Debug, thiserror::Error)]
enum SinkError {
    #[error("it needs a path")]
    NoPath,
    #[error("write it as sink \"NAME\" {{ path = \"FILE\" }}")]
    NotABlock,
    #[error("invalid config key {0}")]
    UnknownKey(String),
    #[error("{key} cannot be {value}. Must be {expected}")]
    Value {
        key: String,
        value: String,
        expected: &'static str,
    },
}

fn read_sink(block: &Json, default_path: Option<PathBuf>) -> Result<AuditSink, SinkError> {
    let mut path = default_path;
    let mut sink = AuditSink {
        path: PathBuf::new(),
        mode: 0o600,
        is_enforced: false,
        rotate_duration: Duration::from_hours(24),
        rotate_bytes: 0,
        rotate_files_max: 0,
    };
    // In JSON, a block may be a list of one object.
    let keys = block.get(0).unwrap_or(block).as_object();
    for (key, value) in keys.ok_or(SinkError::NotABlock)? {
        // Convert the value to text, so that a number may be written with or without quotes. For
        // `path` and `mode`, the arms below also check that the original value was a string.
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        let must_be = |expected| SinkError::Value {
            key: key.clone(),
            value: value.to_string(),
            expected,
        };
        match (key.to_lowercase().as_str(), text.as_str()) {
            ("name", _) | ("type", "file") | ("format", "json") => {}
            ("type", _) => return Err(must_be("\"file\"")),
            ("format", _) => return Err(must_be("\"json\"")),
            ("path", _) if value.is_string() && !text.is_empty() && !text.ends_with('/') => {
                path = Some(text.into())
            }
            ("path", _) => return Err(must_be("the name of a file")),
            ("delivery_guarantee", "best-effort" | "enforced") => {
                sink.is_enforced = text == "enforced"
            }
            ("delivery_guarantee", _) => return Err(must_be("\"best-effort\" or \"enforced\"")),
            ("mode", _) => {
                let mode = u32::from_str_radix(&text, 8)
                    .ok()
                    .filter(|mode| *mode <= 0o777 && value.is_string());
                sink.mode = mode.ok_or(must_be("a string such as \"0600\""))?;
            }
            ("rotate_duration", _) => {
                let time = text.parse::<GoDuration>().ok().filter(|time| time.0 >= 0);
                sink.rotate_duration = time.ok_or(must_be("a duration such as \"24h\""))?.to_std();
            }
            ("rotate_bytes", _) => {
                sink.rotate_bytes = text.parse().map_err(|_| must_be("0 or more"))?
            }
            ("rotate_max_files", _) => {
                sink.rotate_files_max = text.parse().map_err(|_| must_be("a whole number"))?;
            }
            _ => return Err(SinkError::UnknownKey(key.clone())),
        }
    }
    Ok(AuditSink {
        path: path.ok_or(SinkError::NoPath)?,
        ..sink
    })
}
