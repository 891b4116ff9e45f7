//! One line of JSON for each request or connection. Traffic never waits for it: a line that finds
//! no room is dropped, and the next one says how many were.

use std::fs::File;
use std::io::{self, Write as _};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};

use serde_json::Value;
use tribune_api::time::GoTime;
use tribune_api::visible;
use tribune_base::clock::wall_ms;
use tribune_mesh::Fields;

/// The lines that wait for the writer.
const LINES_MAX: usize = 4096;

pub(crate) struct AccessLog {
    lines: mpsc::SyncSender<String>,
    dropped: AtomicU64,
}

impl AccessLog {
    /// None if `sink` is empty.
    pub fn open(sink: &str, is_in_agent: bool) -> Option<Arc<AccessLog>> {
        let mut sink = (!sink.is_empty()).then(|| sink.to_owned())?;
        if is_in_agent && !["stdout", "stderr"].contains(&&*sink) {
            tracing::warn!(
                path = sink,
                "a sidecar within the agent writes its access log to stdout"
            );
            sink = "stdout".to_owned();
        }
        let (lines, waiting) = mpsc::sync_channel::<String>(LINES_MAX);
        let writer = move || {
            let mut has_failed = false;
            while let Ok(mut text) = waiting.recv() {
                text.extend(waiting.try_iter().take(LINES_MAX));
                let written = append(&sink, text.as_bytes());
                if let (false, Err(error)) =
                    (std::mem::replace(&mut has_failed, written.is_err()), written)
                {
                    tracing::warn!(path = sink, %error, "cannot write the access log");
                }
            }
        };
        std::thread::Builder::new().name("access log".to_owned()).spawn(writer).ok()?;
        Some(Arc::new(AccessLog { lines, dropped: AtomicU64::new(0) }))
    }

    pub fn write(&self, mut line: Value) {
        let dropped = self.dropped.swap(0, Relaxed);
        line.set("time", GoTime::from_unix_ms(wall_ms()).to_string().into());
        if dropped > 0 {
            line.set("dropped_before", dropped.into());
        }
        if self.lines.try_send(visible::json(&format!("{line}\n")).into_owned()).is_err() {
            self.dropped.fetch_add(dropped + 1, Relaxed);
        }
    }
}

/// A file is opened each time, so that it can be rotated without a signal.
fn append(sink: &str, text: &[u8]) -> io::Result<()> {
    match sink {
        "stdout" => io::stdout().write_all(text),
        "stderr" => io::stderr().write_all(text),
        path => File::options().create(true).append(true).open(path)?.write_all(text),
    }
}
