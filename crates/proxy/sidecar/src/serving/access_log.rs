//! Writes one line of JSON for each request or connection. Traffic never waits for the log: if the
//! queue is full, the line is dropped, and the next line says how many were lost.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use serde::Serialize;
use tribune_api::time::GoTime;
use tribune_api::visible;
use tribune_base::clock::wall_ms;
use tribune_mesh_model::plan::LogSink;
use tribune_request_log::{LineWriter, Sink};

pub(crate) struct AccessLog {
    pub lines: LineWriter,
    /// The number of lines that were dropped since the last one that was queued.
    dropped: AtomicU64,
}

/// The fields of an access log line that describe the request or connection.
#[derive(Serialize)]
pub(crate) struct Access<'a> {
    pub proxy: &'a str,
    /// The role of the listener, such as `inbound` or `upstream`.
    pub listener: &'a str,
    pub client: SocketAddr,
    /// The service in the client's certificate, or an empty string if there is none.
    pub source: &'a str,
    pub destination: &'a str,
    /// The name of the intention (the mesh's access rule) that decided on the call.
    pub intention: &'a str,
    pub method: Option<&'a str>,
    pub path: Option<&'a str>,
    pub status: Option<u16>,
    pub duration_ms: u64,
}

#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    access: Access<'a>,
    time: String,
    #[serde(skip_serializing_if = "tribune_api::json::is_default")]
    dropped_before: u64,
}

impl AccessLog {
    /// Starts the log. Returns `None` if it is turned off, or if its thread cannot be started.
    /// `is_in_agent` is true if the sidecar runs inside the agent's process.
    pub fn open(sink: &LogSink, is_in_agent: bool) -> Option<Arc<AccessLog>> {
        let sink = match sink {
            LogSink::Off => return None,
            LogSink::File(path) if is_in_agent => {
                tracing::warn!(
                    path,
                    "a sidecar within the agent writes its access log to stdout"
                );
                Sink::Stdout
            }
            LogSink::File(path) => Sink::File(path.into()),
            LogSink::Stdout => Sink::Stdout,
            LogSink::Stderr => Sink::Stderr,
        };
        let queue_shards = 1;
        let lines = LineWriter::start(sink, queue_shards).ok()?;
        Some(Arc::new(AccessLog {
            lines,
            dropped: AtomicU64::new(0),
        }))
    }

    pub fn write(&self, access: Access<'_>) {
        let dropped_before = self.dropped.swap(0, Relaxed);
        let time = GoTime::from_unix_ms(wall_ms()).to_string();
        let json = serde_json::to_string(&Line {
            access,
            time,
            dropped_before,
        });
        let is_queued = match json {
            Ok(json) => self.lines.write(visible::json(&(json + "\n")).as_bytes()),
            Err(_) => false,
        };
        if !is_queued {
            // This line could not be queued. It was meant to report `dropped_before` lost lines, so
            // put those back into the counter, and add one for this line.
            self.dropped.fetch_add(dropped_before + 1, Relaxed);
        }
    }
}
