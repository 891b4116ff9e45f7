//! Writes lines in batches, on a thread of its own. A file is opened for each batch, so that it can
//! be rotated without a signal.
//!
//! Requests push their lines onto a queue, which is split into shards so that threads rarely share
//! a lock. The writing thread empties all shards in each round, and counts the lines that are lost.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::SetupError;
use crate::queue::{Batch, Losses, Queue};
use crate::worker::{NextRound, Worker};

pub struct LineWriter {
    queue: Arc<Queue>,
    pub(crate) worker: Worker,
}

/// Where the lines go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sink {
    Stdout,
    Stderr,
    File(PathBuf),
}

/// A function that writes a batch of lines.
type Append = Box<dyn FnMut(&[u8]) -> io::Result<()> + Send>;

impl LineWriter {
    /// Starts the thread that writes log lines to `sink`.
    ///
    /// `shards` is the number of separate queues in which lines wait. With several queues, the
    /// threads that log rarely contend for a lock. With a single queue, the lines of different
    /// threads stay in order.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(sink: Sink, shards: usize) -> Result<LineWriter, SetupError> {
        let path = match &sink {
            Sink::Stdout => "stdout".to_owned(),
            Sink::Stderr => "stderr".to_owned(),
            Sink::File(path) => path.display().to_string(),
        };
        LineWriter::with_output(path, shards, Box::new(move |lines| sink.append(lines)))
    }

    /// Starts a thread that writes with `append`. `path` only names the output in warnings.
    pub(super) fn with_output(
        path: String,
        shards: usize,
        mut append: Append,
    ) -> Result<LineWriter, SetupError> {
        let queue = Arc::new(Queue::new(shards));
        let worker_queue = queue.clone();
        let mut batch = Batch::default();
        let mut losses = Losses::default();
        let round = move |priority| {
            for shard in worker_queue.shards() {
                shard.take(&mut batch);
                losses.add(batch.dropped, "it takes lines more slowly than they come");
                if batch.count > 0
                    && let Err(error) = append(&batch.bytes)
                {
                    losses.add(batch.count, &error.to_string());
                }
            }
            if let Some((lost_lines, error)) = losses.take_report(priority) {
                tracing::warn!(path, lost_lines, error, "cannot write the access log");
            }
            // If lines were lost and no warning has reported them yet, run again soon to log that
            // warning, even if no new line arrives.
            if losses.is_empty() {
                NextRound::OnDemand
            } else {
                NextRound::Soon
            }
        };
        let worker = Worker::start("access log", GATHER_TIME, Box::new(round));
        Ok(LineWriter {
            queue,
            worker: worker.map_err(SetupError::Thread)?,
        })
    }

    /// Queues a line, which must include its newline. Returns false if the queue is full, in which
    /// case the line is dropped.
    pub fn write(&self, line: &[u8]) -> bool {
        self.queue.push(line, &self.worker)
    }
}

impl Sink {
    /// Checks that an existing file can be opened, or that the directory of a new one exists.
    pub(super) fn check(&self) -> Result<(), SetupError> {
        let Sink::File(path) = self else {
            return Ok(());
        };
        let checked = match path.metadata() {
            // Opening a directory fails, which gives the right error.
            Ok(metadata) if metadata.is_file() || metadata.is_dir() => {
                File::options().append(true).open(path).map(drop)
            }
            // Special files are not opened here, since opening a named pipe waits for its reader.
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // The parent of a bare file name is empty, which the `.` turns into a valid path.
                let directory = Path::new(".").join(path.parent().unwrap_or(path));
                directory.metadata().map(drop)
            }
            Err(error) => Err(error),
        };
        checked.map_err(|error| SetupError::File(path.clone(), error))
    }

    fn append(&self, lines: &[u8]) -> io::Result<()> {
        match self {
            Sink::Stdout => io::stdout().write_all(lines),
            Sink::Stderr => io::stderr().write_all(lines),
            Sink::File(path) => File::options()
                .create(true)
                .append(true)
                .open(path)?
                .write_all(lines),
        }
    }
}

/// How long lines accumulate before they are written. The delay is short enough for somebody who
/// follows the log live.
const GATHER_TIME: Duration = Duration::from_millis(50);
