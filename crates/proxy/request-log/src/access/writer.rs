//! Writes lines in batches, on a thread of its own. A file is opened for each batch, so that it can
//! be rotated without a signal.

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

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sink {
    Stdout,
    Stderr,
    File(PathBuf),
}

type Append = Box<dyn FnMut(&[u8]) -> io::Result<()> + Send>;

impl LineWriter {
    /// Starts the thread that writes to `sink`. With a single shard, the lines of different threads
    /// stay in order.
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

    pub(super) fn with_output(
        path: String,
        shards: usize,
        mut append: Append,
    ) -> Result<LineWriter, SetupError> {
        let queue = Arc::new(Queue::new(shards));
        let waiting = queue.clone();
        let mut batch = Batch::default();
        let mut losses = Losses::default();
        let round = move |priority| {
            for shard in waiting.shards() {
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
    pub(super) fn check(&self) -> Result<(), SetupError> {
        let Sink::File(path) = self else {
            return Ok(());
        };
        let checked = match path.metadata() {
            Ok(found) if found.is_file() || found.is_dir() => {
                File::options().append(true).open(path).map(drop)
            }
            // Special files are not opened here, since opening a named pipe waits for its reader.
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Path::new(".")
                .join(path.parent().unwrap_or(path))
                .metadata()
                .map(drop),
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
