//! The thread that writes lines to the standard output, the file and syslog. Logging only puts a
//! line into its queue; a full queue drops the line.
//! Invariant: the thread writes lines in the order of the queue.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tracing::Level;
use tribune_base::Failure;
use tribune_base::task::spawn_thread;
use tribune_config::runtime::LogConfig;

use super::file::{LogFile, Moment, Rotation, of_agent};
use super::format::Line;
use super::listener::Dropped;
use super::syslog::Syslog;

/// Lines that may wait for a slow terminal or disk.
const QUEUE_LINES_MAX: usize = 8192;

/// The destinations of lines besides the standard output.
pub(super) struct Sinks {
    file: Option<LogFile>,
    syslog: Option<Syslog>,
}

impl Sinks {
    pub fn open(config: &LogConfig) -> Result<Sinks, Failure> {
        let open_file = |path: &PathBuf| {
            let rotation = Rotation {
                after: config.rotate_duration,
                bytes_max: config.rotate_bytes.into(),
                kept: config.rotate_files_max,
                mode: 0o640,
            };
            let failed = |error| format!("Failed to setup logging: {path:?}: {error}");
            LogFile::open(&of_agent(path), rotation, Moment::now()).map_err(failed)
        };
        let syslog = config
            .syslog
            .then(|| Syslog::open(&config.syslog_facility))
            .transpose();
        Ok(Sinks {
            file: config.file.as_ref().map(open_file).transpose()?,
            syslog: syslog.map_err(|why| format!("Failed to setup logging: syslog: {why}"))?,
        })
    }

    fn write(&mut self, job: &Job) {
        let mut out = io::stdout().lock();
        // An error of the log itself cannot be logged.
        let _ = out.write_all(&job.bytes).and_then(|()| out.flush());
        if let Some(file) = &mut self.file {
            let _ = file.write(&job.bytes, Moment::now());
        }
        if let (Some(syslog), Some(text)) = (&mut self.syslog, &job.syslog) {
            syslog.write(job.level, text);
        }
    }
}

struct Job {
    level: Level,
    bytes: Bytes,
    syslog: Option<String>,
}

enum Order {
    Write(Job),
    /// Answer when all earlier lines are written.
    Flush(SyncSender<()>),
}

#[derive(Debug)]
pub(super) struct Writer {
    queue: mpsc::Sender<Order>,
    dropped: Dropped,
    wants_syslog: bool,
}

impl Writer {
    #[expect(clippy::print_stderr, reason = "there is no log")]
    pub fn start(mut sinks: Sinks) -> Writer {
        let wants_syslog = sinks.syslog.is_some();
        // The standard library's channel would allocate all its slots in advance.
        let (queue, mut orders) = mpsc::channel(QUEUE_LINES_MAX);
        let run = move || {
            while let Some(order) = orders.blocking_recv() {
                match order {
                    Order::Write(job) => sinks.write(&job),
                    Order::Flush(done) => _ = done.try_send(()),
                }
            }
        };
        if let Err(error) = spawn_thread("log", run) {
            eprintln!("==> cannot start the logging thread: {error}");
        }
        Writer {
            queue,
            dropped: Dropped::default(),
            wants_syslog,
        }
    }

    pub fn send(&self, line: &Line, json: bool) {
        self.dropped.send(line, |line| {
            let syslog = self.wants_syslog.then(|| line.syslog_text());
            let job = Job {
                level: line.level,
                bytes: line.bytes(json),
                syslog,
            };
            self.queue.try_send(Order::Write(job)).is_ok()
        });
    }

    pub fn flush(&self, limit: Duration) {
        let (done, wait) = sync_channel(1);
        if self.queue.try_send(Order::Flush(done)).is_ok() {
            let _ = wait.recv_timeout(limit);
        }
    }
}
