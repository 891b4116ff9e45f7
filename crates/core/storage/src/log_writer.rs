//! Schedules the writes to the Raft log. Clients wait for each append, so other work stays out of
//! its way: another thread fills the next log file (segment) with zeroes in advance, and the
//! closing frame (an empty record that proves the last batch durable) waits for a quiet moment.
//!
//! On a full disk the writer keeps the batch and retries it. The log may delete its ballast, a file
//! that reserves disk space for such an emergency, and the writer later creates it again.
//!
//! The writer starts no thread and never sleeps. Its caller (the driver) passes in jobs and the
//! time since the node started, and carries out the outputs. Invariant: batches become durable in
//! the order of their jobs.

use std::time::Duration;

use crate::batch::Batch;
use crate::disk::{Disk, DiskError};
use crate::options::{AppendError, Obstacle};
use crate::segments::SegmentPlan;
use crate::wal::Wal;

/// How long the writer must have had no job before it treats the log as idle. It then appends an
/// empty record (the closing frame), from which recovery after a crash can tell that the last batch
/// of entries had been synced.
const IDLE_AFTER: Duration = Duration::from_millis(200);

/// How long the writer waits before it retries on a full disk.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A job for the writer.
#[derive(Debug)]
pub enum LogJob {
    /// Make a batch durable. Send the next batch only after [`LogEvent::Appended`].
    Append(Batch),
    /// Drop the entries up to this index, which a durable snapshot contains.
    Compact(u64),
}

/// News from the log writer for the server's consensus code: whether a batch of entries is durable,
/// and whether the disk can take more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// The batch of log entries is durable. `is_space_low` is true while the disk has no room for
    /// the ballast, the file that reserves space for an emergency.
    Appended { is_space_low: bool },
    /// The log cannot be written at the moment, for example because the disk is full. If a batch is
    /// pending, the writer retries it, and accepts no other batch until it is durable. If someone
    /// has removed the log files, no batch is accepted until they are put back.
    AppendWaits(Obstacle),
    /// Reports whether disk space is low, which means that there is no room for the file that
    /// reserves space for an emergency. The writer also sends this event when an operator has put
    /// back log files that were moved away by mistake.
    Space { is_low: bool },
}

/// An instruction to the code that runs the `LogWriter`. Instructions must be carried out in order.
#[derive(Debug)]
pub enum LogOutput {
    /// Pass this event on to the server's consensus code.
    Event(LogEvent),
    /// Create the next log file in advance: run the `SegmentPlan` on another thread, where it fills
    /// the file with zeroes. Then call [`LogWriter::prefilled`].
    Prefill(SegmentPlan),
    /// Log this failure. The writer will retry.
    Failed {
        task: &'static str,
        error: DiskError,
    },
}

/// Writes to the write-ahead log. It also retries appends that failed, and prepares the next log
/// file in advance.
#[derive(Debug)]
pub struct LogWriter<D: Disk> {
    wal: Wal<D>,
    /// True if the log lacked room for its ballast, the file that reserves emergency space, when
    /// the writer last asked it. An append that is refused for any temporary reason sets this too.
    /// While it is true, an idle writer keeps trying to create the ballast again.
    is_space_low: bool,
    /// True if the writer has reported that someone deleted or moved the log's files. This keeps
    /// the writer from reporting it again at every check.
    is_removed: bool,
    /// The segment that another thread is filling with zeroes at the moment.
    prefill: Option<SegmentPlan>,
    /// The batch that has been accepted, but could not be written yet.
    waiting: Option<WaitingBatch>,
    /// After an append, the writer normally prepares the next log file, and recreates the file that
    /// reserves emergency disk space. It skips both tasks until this time, which is set when disk
    /// space is low or preparing a file has failed. Otherwise, a busy server with a full disk would
    /// repeat the failing work after every append.
    upkeep_paused_until: Duration,
    /// True if `LogWriter::time_out` has run the upkeep of an idle log since the last job.
    is_idle: bool,
}

/// A batch of Raft log entries that could not be written to the disk yet.
#[derive(Debug)]
enum WaitingBatch {
    /// The batch of entries does not fit into the current log file, and another thread is still
    /// preparing the next one. The batch waits for that file, because creating a second one would
    /// need more disk space.
    ForSegment(Batch),
    /// The batch waits until the disk can be written again; see [`Obstacle`].
    ForDisk(Batch),
}

/// Whether a batch is written for the first time, or again after the disk has refused it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Retry,
}

impl<D: Disk> LogWriter<D> {
    pub fn new(wal: Wal<D>) -> LogWriter<D> {
        let is_space_low = wal.is_space_low();
        LogWriter {
            wal,
            is_space_low,
            is_removed: false,
            prefill: None,
            waiting: None,
            upkeep_paused_until: Duration::ZERO,
            is_idle: false,
        }
    }

    /// Returns how long the caller should wait for the next `LogJob` before it calls
    /// [`LogWriter::time_out`]. That method retries a failed append, or does upkeep while the
    /// log is idle.
    ///
    /// Returns `None` if no timeout is needed. An occasional call to `time_out` is still useful
    /// then, because it detects that the log files were removed.
    pub fn wait_max(&self) -> Option<Duration> {
        match &self.waiting {
            // No timer is needed: `prefilled` appends the batch when its segment is ready.
            Some(WaitingBatch::ForSegment(_)) => None,
            Some(WaitingBatch::ForDisk(_)) => Some(RETRY_AFTER),
            // If the writer gets nothing to do for `IDLE_AFTER`, `time_out` uses the pause for work
            // such as preparing the next log file.
            None if !self.is_idle => Some(IDLE_AFTER),
            // The writer is already idle. It needs a timer only while space is low, to keep trying
            // to recreate the file that reserves emergency disk space.
            None => self.is_space_low.then_some(RETRY_AFTER),
        }
    }

    /// Runs a job.
    ///
    /// # Errors
    /// If the log cannot continue. The process must stop.
    pub fn run(
        &mut self,
        job: LogJob,
        now: Duration,
        emit: &mut dyn FnMut(LogOutput),
    ) -> Result<(), AppendError> {
        self.is_idle = false;
        match job {
            LogJob::Append(batch) if self.prefill.is_some() && !self.wal.has_room(&batch) => {
                self.waiting = Some(WaitingBatch::ForSegment(batch));
                Ok(())
            }
            LogJob::Append(batch) => self.append(batch, Attempt::First, now, emit),
            LogJob::Compact(through) => {
                if let Err(error) = self.wal.compact(through) {
                    report("shorten the log", error, emit)?;
                }
                // The deleted files may have made room for a batch that waits for disk space.
                self.retry_append(now, emit)
            }
        }
    }

    /// Retries a pending append, or else does the work that waits for an idle log, such as
    /// preparing the next log file and reserving emergency disk space. Call this when no job
    /// arrived within [`LogWriter::wait_max`].
    ///
    /// # Errors
    /// If the log cannot continue. The process must stop.
    pub fn time_out(
        &mut self,
        now: Duration,
        emit: &mut dyn FnMut(LogOutput),
    ) -> Result<(), AppendError> {
        if self.waiting.is_some() {
            return self.retry_append(now, emit);
        }
        self.is_idle = true;

        self.notice_removed_files(emit);
        if self.is_removed {
            return Ok(());
        }

        // Append an empty record (the closing frame) whose header says that the last batch was
        // synced. If that batch is later unreadable, recovery then knows that it is corrupt, and
        // not an unfinished write. The record is optional, so ignore temporary errors such as a
        // full disk.
        let closed = self.wal.close_frame();
        if let Err(error) = closed
            && error.obstacle().is_none()
        {
            return Err(error);
        }
        self.prefill_next(emit);
        self.restore_ballast(emit)
    }

    /// Call this when another thread has finished preparing the next log file, as
    /// [`LogOutput::Prefill`] requested. `filled` is that thread's result.
    ///
    /// # Errors
    /// If the log cannot continue. The process must stop.
    pub fn prefilled(
        &mut self,
        filled: Result<(), DiskError>,
        now: Duration,
        emit: &mut dyn FnMut(LogOutput),
    ) -> Result<(), AppendError> {
        let Some(plan) = self.prefill.take() else {
            return Ok(());
        };
        let adopted = filled.and_then(|()| self.wal.adopt_segment(plan));
        if let Err(error) = adopted {
            // Preparing the next log file in the background has failed. This is not fatal, because
            // an append creates the file if it is missing.
            self.upkeep_paused_until = now + RETRY_AFTER;
            report("prepare the next log file", error, emit)?;
        }
        self.retry_append(now, emit)
    }

    /// Appends a closing frame, unless the log already ends with one. Call this at shutdown, after
    /// all other threads have stopped writing to the log's directory.
    ///
    /// If the next start finds the last batch damaged, the closing frame makes it report an error,
    /// instead of discarding the batch as an interrupted write.
    ///
    /// # Errors
    /// If the frame cannot be written. No data is lost then.
    pub fn close(&mut self) -> Result<(), AppendError> {
        self.wal.close_frame()
    }

    /// Checks whether the Raft log's files are still in place. An operator may move them away by
    /// mistake while the server runs, and later move them back. Each such change is reported once
    /// through `emit`.
    fn notice_removed_files(&mut self, emit: &mut dyn FnMut(LogOutput)) {
        let is_removed = !self.wal.is_in_place();
        if is_removed == self.is_removed {
            return;
        }
        self.is_removed = is_removed;
        // Tell the consensus code that the log's files have gone missing, or have been put back. If
        // they are back, send the ordinary report of free disk space, `LogEvent::Space`. The
        // consensus code takes that report to mean that the log is writable again.
        let event = if is_removed {
            LogEvent::AppendWaits(Obstacle::Removed)
        } else {
            LogEvent::Space {
                is_low: self.wal.is_space_low(),
            }
        };
        emit(LogOutput::Event(event));
    }

    /// Tries to append the waiting batch, if there is one. A batch that needs the next segment
    /// keeps waiting until the other thread has finished preparing it.
    fn retry_append(
        &mut self,
        now: Duration,
        emit: &mut dyn FnMut(LogOutput),
    ) -> Result<(), AppendError> {
        match self.waiting.take() {
            Some(WaitingBatch::ForSegment(batch)) if self.prefill.is_some() => {
                self.waiting = Some(WaitingBatch::ForSegment(batch));
                Ok(())
            }
            Some(WaitingBatch::ForSegment(batch)) => self.append(batch, Attempt::First, now, emit),
            Some(WaitingBatch::ForDisk(batch)) => self.append(batch, Attempt::Retry, now, emit),
            None => Ok(()),
        }
    }

    /// Appends a batch, or keeps it for a retry if the disk cannot be written at the moment. Only
    /// the first `attempt` reports the problem.
    ///
    /// After a successful append, this also prepares the next log file and reserves emergency disk
    /// space if needed. That upkeep cannot wait for an idle moment, because a busy log may
    /// never have one.
    fn append(
        &mut self,
        batch: Batch,
        attempt: Attempt,
        now: Duration,
        emit: &mut dyn FnMut(LogOutput),
    ) -> Result<(), AppendError> {
        if let Err(error) = self.wal.append(&batch) {
            let Some(obstacle) = error.obstacle() else {
                return Err(error);
            };
            self.is_space_low = true;
            self.waiting = Some(WaitingBatch::ForDisk(batch));
            if attempt == Attempt::First {
                emit(LogOutput::Event(LogEvent::AppendWaits(obstacle)));
            }
            return Ok(());
        }
        self.is_space_low = self.wal.is_space_low();
        self.is_removed = false;
        let is_space_low = self.is_space_low;
        emit(LogOutput::Event(LogEvent::Appended { is_space_low }));
        if now < self.upkeep_paused_until {
            return Ok(());
        }
        self.prefill_next(emit);
        if !is_space_low {
            return Ok(());
        }
        self.upkeep_paused_until = now + RETRY_AFTER;
        self.restore_ballast(emit)
    }

    /// Asks for the next log file to be prepared, if it is due and none is being prepared.
    fn prefill_next(&mut self, emit: &mut dyn FnMut(LogOutput)) {
        if self.prefill.is_none()
            && let Some(plan) = self.wal.plan_next_segment()
        {
            self.prefill = Some(plan.clone());
            emit(LogOutput::Prefill(plan));
        }
    }

    /// Tries to reserve emergency disk space again, and reports if that changes whether space is
    /// low.
    fn restore_ballast(&mut self, emit: &mut dyn FnMut(LogOutput)) -> Result<(), AppendError> {
        if let Err(error) = self.wal.restore_ballast() {
            report("reserve space on the disk", error, emit)?;
        }
        let is_low = self.wal.is_space_low();
        if is_low != self.is_space_low {
            self.is_space_low = is_low;
            emit(LogOutput::Event(LogEvent::Space { is_low }));
        }
        Ok(())
    }
}

/// Reports the failure of a background task, which will be retried. A fatal error is returned
/// instead.
fn report(
    task: &'static str,
    error: DiskError,
    emit: &mut dyn FnMut(LogOutput),
) -> Result<(), AppendError> {
    if error.is_fatal() {
        return Err(AppendError::Fatal {
            reason: error.to_string(),
        });
    }
    emit(LogOutput::Failed { task, error });
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::batch::LogEntry;
    use crate::crash_disk::{CrashDisk, Fault};
    use crate::options::WalOptions;

    struct Rig {
        disk: CrashDisk,
        writer: LogWriter<CrashDisk>,
        now: Duration,
        plan: Option<SegmentPlan>,
    }

    fn rig() -> Rig {
        let disk = CrashDisk::default();
        let mut options = WalOptions::salted(7);
        options.segment_bytes_first = 8 << 10;
        options.segment_bytes_max = 64 << 10;
        options.ballast_bytes = 16 << 10;
        let mut wal = Wal::open(disk.clone(), options).unwrap().0;
        wal.restore_ballast().unwrap();
        let now = Duration::from_secs(5);
        Rig {
            disk,
            writer: LogWriter::new(wal),
            now,
            plan: None,
        }
    }

    impl Rig {
        /// Calls the writer and returns its events.
        fn events(
            &mut self,
            act: impl FnOnce(
                &mut LogWriter<CrashDisk>,
                Duration,
                &mut dyn FnMut(LogOutput),
            ) -> Result<(), AppendError>,
        ) -> Vec<LogEvent> {
            let mut events = Vec::new();
            let plan = &mut self.plan;
            act(&mut self.writer, self.now, &mut |output| match output {
                LogOutput::Event(event) => events.push(event),
                LogOutput::Prefill(next) => assert!(plan.replace(next).is_none(), "one at a time"),
                LogOutput::Failed { .. } => {}
            })
            .unwrap();
            events
        }

        fn append(&mut self, index: u64, bytes: usize) -> Vec<LogEvent> {
            let data = Bytes::from(vec![7; bytes]);
            let entries = vec![LogEntry {
                index,
                term: 1,
                kind: 0,
                data,
            }];
            self.run(LogJob::Append(Batch {
                entries,
                ..Batch::default()
            }))
        }

        fn run(&mut self, job: LogJob) -> Vec<LogEvent> {
            self.events(|writer, now, emit| writer.run(job, now, emit))
        }

        fn prefill(&mut self) -> Vec<LogEvent> {
            let Some(plan) = self.plan.take() else {
                return Vec::new();
            };
            let filled = plan.run(&mut self.disk);
            self.events(|writer, now, emit| writer.prefilled(filled, now, emit))
        }

        /// Appends until an append causes these events, and returns its index.
        fn append_until(&mut self, events: &[LogEvent]) -> u64 {
            let found = (1..1000).find(|index| {
                self.prefill();
                self.append(*index, 1000) == events
            });
            found.expect("the disk is full at some time")
        }

        fn time_out(&mut self) -> Vec<LogEvent> {
            self.now += self
                .writer
                .wait_max()
                .expect("the writer waits for a limited time");
            self.events(|writer, now, emit| writer.time_out(now, emit))
        }
    }

    const DURABLE: LogEvent = LogEvent::Appended {
        is_space_low: false,
    };
    const REMOVED: LogEvent = LogEvent::AppendWaits(Obstacle::Removed);
    const DURABLE_BUT_LOW: LogEvent = LogEvent::Appended { is_space_low: true };

    #[test]
    fn a_busy_log_reserves_its_ballast_again_once_there_is_room() {
        let mut rig = rig();
        rig.disk.set_capacity(Some(rig.disk.used_bytes()));
        let low = rig.append_until(&[DURABLE_BUT_LOW]);
        rig.disk.set_capacity(None);
        rig.now += RETRY_AFTER / 2;
        assert_eq!(
            rig.append(low + 1, 1000),
            [DURABLE_BUT_LOW],
            "no retry after each append"
        );
        rig.now += RETRY_AFTER / 2;
        let ample = LogEvent::Space { is_low: false };
        assert_eq!(rig.append(low + 2, 1000), [DURABLE_BUT_LOW, ample]);
        assert_eq!(rig.append(low + 3, 1000), [DURABLE]);
    }

    #[test]
    fn a_batch_waits_for_space_until_compaction_frees_some() {
        let mut rig = rig();
        rig.disk.set_capacity(Some(rig.disk.used_bytes()));
        let full = rig.append_until(&[LogEvent::AppendWaits(Obstacle::Full)]);
        assert_eq!(rig.time_out(), []);
        rig.disk.set_capacity(None);
        let events = rig.run(LogJob::Compact(full - 1));
        assert_eq!(events.first(), Some(&DURABLE_BUT_LOW));
    }

    #[test]
    fn a_batch_waits_until_the_removed_files_are_back() {
        let mut rig = rig();
        assert_eq!(rig.append(1, 100), [DURABLE]);
        rig.disk.set_in_place(false);
        assert_eq!(rig.append(2, 100), [REMOVED]);
        assert_eq!((rig.time_out(), rig.writer.wal.last_index()), (vec![], 1));
        rig.disk.set_in_place(true);
        assert_eq!(rig.time_out().first(), Some(&DURABLE));
        assert_eq!(rig.writer.wal.last_index(), 2);
    }

    #[test]
    fn a_batch_waits_until_the_disk_is_writable() {
        let mut rig = rig();
        assert_eq!(rig.append(1, 100), [DURABLE]);
        rig.disk.set_fault(Some(Fault::ReadOnly));
        assert_eq!(
            rig.append(2, 100),
            [LogEvent::AppendWaits(Obstacle::ReadOnly)]
        );
        assert_eq!((rig.time_out(), rig.writer.wal.last_index()), (vec![], 1));
        rig.disk.set_fault(None);
        assert_eq!(rig.time_out().first(), Some(&DURABLE));
        assert_eq!(rig.writer.wal.last_index(), 2);
    }

    #[test]
    fn an_idle_log_notices_that_its_files_were_removed() {
        let mut rig = rig();
        assert_eq!(rig.append(1, 100), [DURABLE]);
        let later = |writer: &mut LogWriter<CrashDisk>, now, emit: &mut dyn FnMut(LogOutput)| {
            writer.time_out(now, emit)
        };
        for (is_in_place, expected) in [
            (true, vec![]),
            (false, vec![REMOVED]),
            (false, vec![]),
            (true, vec![LogEvent::Space { is_low: false }]),
        ] {
            rig.disk.set_in_place(is_in_place);
            assert_eq!(rig.events(later), expected);
        }
        assert_eq!(rig.append(2, 100), [DURABLE]);
    }

    #[test]
    fn a_reset_waits_for_space_like_every_batch() {
        let mut rig = rig();
        rig.disk.set_capacity(Some(rig.disk.used_bytes()));
        let low = rig.append_until(&[DURABLE_BUT_LOW]);
        let data = Bytes::from(vec![7; 32 << 10]);
        let entries = vec![LogEntry {
            index: low + 10,
            term: 1,
            kind: 0,
            data,
        }];
        let reset = Batch {
            reset: Some(low + 9),
            entries,
            hard_state: None,
        };
        assert_eq!(
            rig.run(LogJob::Append(reset)),
            [LogEvent::AppendWaits(Obstacle::Full)]
        );
        assert_eq!((rig.time_out(), rig.writer.wal.last_index()), (vec![], low));
        rig.disk.set_capacity(None);
        assert_eq!(rig.time_out().first(), Some(&DURABLE_BUT_LOW));
        assert_eq!(rig.writer.wal.last_index(), low + 10);
    }

    #[test]
    fn a_batch_waits_for_the_segment_that_is_being_filled() {
        let mut rig = rig();
        let planned =
            (1..1000).find(|index| rig.append(*index, 1000) == [DURABLE] && rig.plan.is_some());
        let next = planned.unwrap() + 1;
        assert_eq!(rig.append(next, 8 << 10), []);
        assert_eq!(rig.writer.wait_max(), None);
        assert_eq!(rig.prefill(), [DURABLE]);
        let names = rig.disk.list().unwrap();
        let logs = names.iter().filter(|name| name.starts_with("wal-")).count();
        assert_eq!(logs, 2, "the log created no other segment: {names:?}");
    }

    #[test]
    fn an_idle_log_is_closed_once_and_needs_no_more_time_outs() {
        let mut rig = rig();
        assert_eq!(rig.append(1, 1000), [DURABLE]);
        assert_eq!(rig.time_out(), []);
        assert_eq!(rig.writer.wait_max(), None);
    }

    #[test]
    fn a_failed_sync_is_always_fatal() {
        let failed = DiskError::SyncFailed {
            name: "a".to_owned(),
            text: "EIO".to_owned(),
        };
        let error = report("x", failed, &mut |_| {}).unwrap_err();
        assert!(matches!(error, AppendError::Fatal { reason } if reason.contains("may be lost")));
        let mut outputs = 0;
        report("x", DiskError::Full, &mut |_| outputs += 1).unwrap();
        assert_eq!(outputs, 1);
    }
}
