//! Writes the lines of the audit log, on a thread for each file.
//!
//! A *sink* is one file with its queue of lines. It is *enforced* if it is configured with
//! `delivery_guarantee = "enforced"`. Responses then wait until their line is in the file.
//!
//! A line records the outcome of a request, so it can only be written afterwards. To guarantee that
//! it can be written, disk space is reserved beyond the end of the file. When the reservation
//! fails, an enforced sink refuses new requests, while the lines of the running ones still fit.
//! Invariant: a line that cannot be written waits in memory, up to a limit; beyond that limit,
//! lines are dropped and counted.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tribune_base::Failure;
use tribune_base::task::spawn_thread;
use tribune_config::runtime::{AuditConfig, AuditSink};
use tribune_reporting::{Activity, Outcomes, Part, Tracker, cause_of_file};

use super::file::{ClockReading, LogFile, Rotation};

/// The limit on the total size of the lines that are queued for one file.
const AUDIT_BYTES_MAX: usize = 16 << 20;
/// With `delivery_guarantee = "enforced"`, new requests that need auditing are refused while more
/// than this many bytes are queued for the audit log file. The rest of the queue is kept for
/// requests that are already running.
const BACKLOG_BYTES_MAX: usize = AUDIT_BYTES_MAX / 4;
/// The disk space that is reserved beyond the end of the file, enough for thousands of lines.
const RESERVED_BYTES: u64 = 1 << 20;
/// How often a failed write to an audit log file is retried. While there is nothing to write, the
/// writer checks equally often that the file still exists and has disk space.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for lines to be written to an audit log file. It applies at shutdown. It also
/// applies with `delivery_guarantee = "enforced"`, where an HTTP response waits until its request
/// is recorded in the file.
const WRITE_TIME_MAX: Duration = Duration::from_secs(2);

/// The audit log, which writes each line to all of its sinks. It is disabled if it has no sinks.
#[derive(Debug, Default)]
pub struct AuditLog {
    sinks: Vec<Arc<Sink>>,
    /// Whether every read request is logged. If false, the log has only writes and a few reads,
    /// such as those that return secrets.
    pub has_reads: bool,
}

#[derive(Debug)]
struct Sink {
    config: AuditSink,
    queue: Mutex<Queue>,
    /// Wakes the sink's thread when a line is queued.
    has_lines: Condvar,
    /// The number of lines that are in the file. A caller that waits for its line compares this
    /// with `Queue::added`.
    lines_written: watch::Sender<u64>,
    tracker: OnceLock<Tracker>,
}

#[derive(Debug, Default)]
struct Queue {
    lines: VecDeque<Arc<[u8]>>,
    /// The total size of `lines`.
    bytes: usize,
    /// The number of lines that were ever queued.
    added: u64,
    /// The number of lines that did not fit into the queue, and whose loss is not logged yet.
    dropped: u64,
    /// What is wrong with the audit log file, if anything. The writer thread updates this after
    /// each attempt to write. An HTTP request also sets it if it times out while waiting for its
    /// audit line to be written.
    fault: Option<Fault>,
}

/// A problem with an audit log file. While a file with `delivery_guarantee = "enforced"` has one,
/// new requests that need auditing are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Lines can still be written, but no disk space could be reserved for further ones.
    NoReservation,
    /// Writing has failed (`write_and_report`) or timed out (`await_written`), so responses stop
    /// waiting for their audit lines.
    Stuck,
}

impl Queue {
    fn is_stuck(&self) -> bool {
        self.fault == Some(Fault::Stuck)
    }
}

/// The result of `write_queued`: the open audit log file, and whether it has room for further
/// lines.
struct WrittenFile {
    file: LogFile,
    /// True if disk space could be reserved before the queued lines were written.
    is_reserved: bool,
}

impl AuditLog {
    /// # Errors
    /// If a file cannot be opened.
    pub fn open(config: &AuditConfig) -> Result<AuditLog, Failure> {
        let mut sinks = Vec::new();
        for config in config.sinks.iter().cloned() {
            let sink = Arc::new(Sink {
                config,
                queue: Mutex::default(),
                has_lines: Condvar::new(),
                lines_written: watch::Sender::new(0),
                tracker: OnceLock::new(),
            });
            let failed =
                |error| format!("cannot open the audit log {:?}: {error}", sink.config.path);
            let opened = sink.open().map_err(failed)?;
            // No lines are queued yet, but this call also reserves disk space for future lines. If
            // the disk is full, even the first request that must be audited can then be refused.
            let file = sink.write_and_report(Some(opened));
            sinks.push(sink.clone());
            spawn_thread("audit", move || sink.run(file))?;
        }
        Ok(AuditLog {
            sinks,
            has_reads: config.has_reads,
        })
    }

    /// Reports the outcomes of all further writes.
    pub fn report_to(&self, outcomes: &Outcomes) {
        for sink in &self.sinks {
            let activity = Activity::of(Part::Disk).named(&sink.config.path.to_string_lossy());
            sink.tracker.get_or_init(|| outcomes.tracker(activity));
        }
    }

    pub fn is_on(&self) -> bool {
        !self.sinks.is_empty()
    }

    /// Whether requests that need auditing must be refused. That is the case while a log file with
    /// `delivery_guarantee = "enforced"` cannot be written, cannot reserve disk space, or has too
    /// many lines queued.
    pub fn refuses(&self) -> bool {
        self.sinks
            .iter()
            .filter(|sink| sink.config.is_enforced)
            .any(|sink| {
                let queue = sink.queue();
                queue.fault.is_some() || queue.bytes > BACKLOG_BYTES_MAX
            })
    }

    /// Queues a line for every sink, without waiting for a disk.
    pub fn add(&self, line: &Arc<[u8]>) {
        for sink in &self.sinks {
            let mut queue = sink.queue();
            if queue.bytes + line.len() > AUDIT_BYTES_MAX {
                queue.dropped += 1;
                continue;
            }
            queue.bytes += line.len();
            queue.added += 1;
            queue.lines.push_back(line.clone());
            sink.has_lines.notify_one();
        }
    }

    /// Waits until the lines queued so far are in every audit log file whose `delivery_guarantee`
    /// is `enforced`. Gives up on a file that cannot be written, or that takes longer than
    /// `WRITE_TIME_MAX`.
    pub async fn await_enforced(&self) {
        for sink in self.sinks.iter().filter(|sink| sink.config.is_enforced) {
            sink.await_written().await;
        }
    }

    /// Waits until the lines queued so far are in every audit log file, whatever its
    /// `delivery_guarantee`.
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
        let rotation = Rotation {
            age_max: self.config.rotate_duration,
            bytes_max: self.config.rotate_bytes,
            files_max: self.config.rotate_files_max,
            mode: self.config.mode,
        };
        LogFile::open(&self.config.path, rotation, ClockReading::now())
    }

    /// Waits until the lines queued so far are in the file, but at most `WRITE_TIME_MAX`. Returns
    /// at once if the file cannot be written.
    async fn await_written(&self) {
        let added = {
            let queue = self.queue();
            if queue.is_stuck() {
                return;
            }
            queue.added
        };

        let mut lines_written = self.lines_written.subscribe();
        let all_written = lines_written.wait_for(|count| *count >= added);
        let has_timed_out = timeout(WRITE_TIME_MAX, all_written).await.is_err();
        if has_timed_out {
            let error = io::Error::other("the disk does not answer");
            self.report_fault(Fault::Stuck, &error);
        }
    }

    /// Runs the thread that writes one audit log file. It writes as soon as lines are queued, and
    /// at least once per `RETRY_INTERVAL`. While the file cannot be written, it tries only once per
    /// `RETRY_INTERVAL`, so that it does not spin.
    fn run(&self, mut file: Option<LogFile>) {
        loop {
            let has_no_work = |queue: &mut Queue| queue.lines.is_empty() || queue.is_stuck();
            drop(
                self.has_lines
                    .wait_timeout_while(self.queue(), RETRY_INTERVAL, has_no_work),
            );
            file = self.write_and_report(file);
        }
    }

    /// Writes the queued lines, and records whether the file has a fault.
    ///
    /// Returns the open file for the next attempt. After a fault it returns `None`, so that the
    /// next attempt opens the file again: an operator may have deleted it to free disk space.
    fn write_and_report(&self, open_file: Option<LogFile>) -> Option<LogFile> {
        let WrittenFile {
            mut file,
            is_reserved,
        } = match self.write_queued(open_file) {
            Ok(written) => written,
            Err(error) => {
                self.report_fault(Fault::Stuck, &error);
                return None;
            }
        };
        // `write_queued` tries to reserve disk space for future audit lines before it writes. If
        // that has failed, try once more. It may work this time, because a deleted or rotated log
        // file has been replaced with a new one in the meantime.
        if !is_reserved && let Err(error) = file.reserve(RESERVED_BYTES) {
            self.report_fault(Fault::NoReservation, &error);
            return None;
        }
        self.report_success();
        Some(file)
    }

    /// Opens the audit log file if necessary, tries to reserve disk space for future lines, and
    /// writes the queued lines. They are written even if the disk is too full for the reservation,
    /// because they normally fit into space that was reserved earlier.
    fn write_queued(&self, file: Option<LogFile>) -> io::Result<WrittenFile> {
        let mut file = match file {
            Some(file) => file,
            None => self.open()?,
        };
        // `reserve` also detects a deleted file, for which it fails with `NotFound`. After a
        // failure, `write_and_report` tries to reserve again once the lines are written.
        let reserved = file.reserve(RESERVED_BYTES);
        let is_deleted = reserved
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if is_deleted {
            file = self.open()?;
        }

        // Work on a copy, so that the lock is not held during a write. Each line stays in the queue
        // until it is in the file.
        let queued = self.queue().lines.clone();
        for line in queued {
            file.write(&line, ClockReading::now())?;
            let mut queue = self.queue();
            if let Some(written_line) = queue.lines.pop_front() {
                queue.bytes -= written_line.len();
            }
            self.lines_written.send_modify(|count| *count += 1);
        }
        Ok(WrittenFile {
            file,
            is_reserved: reserved.is_ok(),
        })
    }

    /// Records a fault of the audit log file, and logs `error` unless the file already had one.
    fn report_fault(&self, fault: Fault, error: &io::Error) {
        let path = self.config.path.display();
        if let Some(tracker) = self.tracker.get() {
            let message = format!("cannot write the audit log {path}: {error}");
            tracker.failed(cause_of_file(error), &message);
        }
        let mut queue = self.queue();
        let had_fault = queue.fault.replace(fault).is_some();
        if had_fault {
            return;
        }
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

    /// Clears the audit log file's fault, and logs that the file is writable again. The message is
    /// also logged if there was no fault but lines were dropped from a full write queue, so that
    /// the operator learns how many were lost.
    fn report_success(&self) {
        if let Some(tracker) = self.tracker.get() {
            tracker.succeeded();
        }
        let mut queue = self.queue();
        let had_fault = queue.fault.take().is_some();
        let lost_lines = std::mem::take(&mut queue.dropped);
        if had_fault || lost_lines > 0 {
            let path = self.config.path.display();
            tracing::warn!(%path, lost_lines, "the audit log is writable again");
        }
    }
}
