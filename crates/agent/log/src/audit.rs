//! Writes the lines of the audit log, on a thread for each file.
//!
//! A line has the verdict, so it is written after its request. To be sure of it all the same, the
//! file always has room reserved on the disk. An enforced sink refuses new requests once that
//! fails, while the lines of the running ones still fit.
//! Invariant: a line that cannot be written waits in memory, up to a limit; beyond it, lines are
//! counted.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tribune_base::Failure;
use tribune_base::task::spawn_thread;
use tribune_config::runtime::{AuditConfig, AuditSink};

use super::file::{LogFile, Moment, Rotation};

/// The most bytes of lines that wait for one file.
const AUDIT_BYTES_MAX: usize = 16 << 20;
/// An enforced sink refuses requests above this, so that the rest holds the running ones.
const BACKLOG_BYTES_MAX: usize = AUDIT_BYTES_MAX / 4;
/// The room on the disk beyond the end of the file: thousands of lines.
const RESERVED_BYTES: u64 = 1 << 20;
/// How often a file is checked while no line comes, and tried again after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an answer waits for its line, and the end of the agent for all.
const WRITE_TIME_MAX: Duration = Duration::from_secs(2);

/// Without sinks there is no audit log.
#[derive(Debug, Default)]
pub struct AuditLog {
    sinks: Vec<Arc<Sink>>,
    pub has_reads: bool,
}

#[derive(Debug)]
struct Sink {
    config: AuditSink,
    queue: Mutex<Queue>,
    has_lines: Condvar,
    /// The number of lines that are in the file.
    written: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Queue {
    lines: VecDeque<Arc<[u8]>>,
    bytes: usize,
    /// The number of lines that were ever queued.
    added: u64,
    dropped: u64,
    is_failing: bool,
    /// Not even the reserved room takes a line.
    is_stuck: bool,
}

impl AuditLog {
    /// # Errors
    /// If a file cannot be opened.
    pub fn open(config: &AuditConfig) -> Result<AuditLog, Failure> {
        let mut sinks = Vec::new();
        for config in config.sinks.iter().cloned() {
            let (queue, has_lines, written) = Default::default();
            let sink = Arc::new(Sink {
                config,
                queue,
                has_lines,
                written,
            });
            let failed = |why| format!("cannot open the audit log {:?}: {why}", sink.config.path);
            let mut file = Some(sink.open().map_err(failed)?);
            sink.write(&mut file);
            sinks.push(sink.clone());
            spawn_thread("audit", move || sink.run(file))?;
        }
        Ok(AuditLog {
            sinks,
            has_reads: config.has_reads,
        })
    }

    pub fn is_on(&self) -> bool {
        !self.sinks.is_empty()
    }

    /// True if no request may begin that needs a line.
    pub fn refuses(&self) -> bool {
        self.sinks
            .iter()
            .filter(|sink| sink.config.is_enforced)
            .any(|sink| {
                let queue = sink.queue();
                queue.is_failing || queue.bytes > BACKLOG_BYTES_MAX
            })
    }

    /// Queues a line. It never waits for a disk.
    pub fn add(&self, line: &Arc<[u8]>) {
        for sink in &self.sinks {
            let mut queue = sink.queue();
            if queue.bytes + line.len() > AUDIT_BYTES_MAX {
                queue.dropped += 1;
                continue;
            }
            (queue.bytes, queue.added) = (queue.bytes + line.len(), queue.added + 1);
            queue.lines.push_back(line.clone());
            sink.has_lines.notify_one();
        }
    }

    /// Waits until the enforced sinks have written the lines so far.
    pub async fn await_enforced(&self) {
        for sink in self.sinks.iter().filter(|sink| sink.config.is_enforced) {
            sink.await_written().await;
        }
    }

    /// The same for all sinks.
    pub async fn flush(&self) {
        for sink in &self.sinks {
            sink.await_written().await;
        }
    }
}

impl Sink {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(&self) -> io::Result<LogFile> {
        let AuditSink {
            rotate_duration: after,
            rotate_bytes: bytes_max,
            mode,
            ..
        } = self.config;
        let rotation = Rotation {
            after,
            bytes_max,
            kept: self.config.rotate_files_max,
            mode,
        };
        LogFile::open(&self.config.path, rotation, Moment::now())
    }

    async fn await_written(&self) {
        let Some(added) = Some(self.queue())
            .filter(|it| !it.is_stuck)
            .map(|it| it.added)
        else {
            return;
        };
        let mut written = self.written.subscribe();
        if timeout(
            WRITE_TIME_MAX,
            written.wait_for(|written| *written >= added),
        )
        .await
        .is_err()
        {
            self.report(Err(io::Error::other("the disk does not answer")), false);
        }
    }

    fn run(&self, mut file: Option<LogFile>) {
        loop {
            let has_no_work = |queue: &mut Queue| queue.lines.is_empty() || queue.is_stuck;
            drop(
                self.has_lines
                    .wait_timeout_while(self.queue(), RETRY_INTERVAL, has_no_work),
            );
            self.write(&mut file);
        }
    }

    /// Writes the lines that wait. After a failure it opens the file again: somebody may have
    /// deleted it to make room.
    fn write(&self, file: &mut Option<LogFile>) {
        let mut has_written = false;
        let written = file
            .take()
            .map_or_else(|| self.open(), Ok)
            .and_then(|mut open| {
                let is_reserved = open.reserve(RESERVED_BYTES);
                if is_reserved
                    .as_ref()
                    .is_err_and(|why| why.kind() == io::ErrorKind::NotFound)
                {
                    open = self.open()?;
                }
                let waiting = self.queue().lines.clone();
                for line in waiting {
                    open.write(&line, Moment::now())?;
                    let mut queue = self.queue();
                    queue.bytes -= queue.lines.pop_front().map_or(0, |line| line.len());
                    self.written.send_modify(|written| *written += 1);
                }
                has_written = true;
                is_reserved
                    .or_else(|_| open.reserve(RESERVED_BYTES))
                    .map(|()| open)
            });
        self.report(written.map(|open| *file = Some(open)), has_written);
    }

    /// Logs the start and the end of a failure.
    fn report(&self, result: io::Result<()>, has_written: bool) {
        let mut queue = self.queue();
        let path = self.config.path.display();
        queue.is_stuck = !has_written;
        let was_failing = std::mem::replace(&mut queue.is_failing, result.is_err());
        match result {
            Err(error) if !was_failing => {
                let effect = if self.config.is_enforced {
                    "are refused"
                } else {
                    "may go unrecorded"
                };
                tracing::error!(
                    %path, %error,
                    "cannot write the audit log, so requests {effect}: check its disk"
                );
            }
            Ok(()) if was_failing || queue.dropped > 0 => {
                let lost_lines = std::mem::take(&mut queue.dropped);
                tracing::warn!(%path, lost_lines, "the audit log is writable again");
            }
            _ => {}
        }
    }
}
