//! One line of JSON for each request or connection. Traffic never waits for it: a line that finds
//! no room is dropped, and the next one says how many were.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};

use serde::Serialize;
use tribune_api::time::GoTime;
use tribune_api::visible;
use tribune_base::clock::wall_ms;
use tribune_mesh_model::plan::LogSink;

/// The lines that wait for the writer.
const LINES_MAX: usize = 4096;

pub(crate) struct AccessLog {
    lines: mpsc::SyncSender<String>,
    dropped: AtomicU64,
}

/// What a line says of one request or connection.
#[derive(Serialize)]
pub(crate) struct Access<'a> {
    pub proxy: &'a str,
    pub listener: &'a str,
    pub client: SocketAddr,
    pub source: &'a str,
    pub destination: &'a str,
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
    pub fn open(sink: &LogSink, is_in_agent: bool) -> Option<Arc<AccessLog>> {
        let sink = match sink {
            LogSink::Off => return None,
            LogSink::File(path) if is_in_agent => {
                tracing::warn!(path, "a sidecar within the agent writes its access log to stdout");
                LogSink::Stdout
            }
            sink => sink.clone(),
        };
        let (lines, waiting) = mpsc::sync_channel(LINES_MAX);
        let writer = std::thread::Builder::new().name("access log".to_owned());
        writer.spawn(move || write_lines(&sink, &waiting)).ok()?;
        Some(Arc::new(AccessLog { lines, dropped: AtomicU64::new(0) }))
    }

    pub fn write(&self, access: Access<'_>) {
        let dropped_before = self.dropped.swap(0, Relaxed);
        let time = GoTime::from_unix_ms(wall_ms()).to_string();
        let line =
            serde_json::to_string(&Line { access, time, dropped_before }).unwrap_or_default();
        if self.lines.try_send(visible::json(&(line + "\n")).into_owned()).is_err() {
            self.dropped.fetch_add(dropped_before + 1, Relaxed);
        }
    }
}

fn write_lines(sink: &LogSink, waiting: &mpsc::Receiver<String>) {
    let mut is_failing = false;
    while let Ok(mut text) = waiting.recv() {
        text.extend(waiting.try_iter().take(LINES_MAX));
        let written = append(sink, text.as_bytes());
        if let Err(error) = &written
            && !is_failing
        {
            let path = String::from(sink.clone());
            tracing::warn!(path, %error, "cannot write the access log");
        }
        is_failing = written.is_err();
    }
}

/// A file is opened each time, so that it can be rotated without a signal.
fn append(sink: &LogSink, text: &[u8]) -> io::Result<()> {
    match sink {
        LogSink::Off => Ok(()),
        LogSink::Stdout => io::stdout().write_all(text),
        LogSink::Stderr => io::stderr().write_all(text),
        LogSink::File(path) => {
            File::options().create(true).append(true).open(path)?.write_all(text)
        }
    }
}
