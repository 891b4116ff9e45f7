//! The access log: one line for each request or connection.

mod line;
#[cfg(test)]
mod tests;
mod writer;

use std::cell::RefCell;

use self::line::Line;
pub use self::writer::{LineWriter, Sink};
use crate::SetupError;
use crate::record::Summary;

pub struct AccessLog {
    pub(crate) writer: LineWriter,
    format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The combined format of Apache and nginx, followed by named fields.
    Text,
    Json,
}

impl AccessLog {
    /// Starts an access log. The file is not created until the first line is written.
    ///
    /// # Errors
    /// Fails if the file's directory is missing, or if the file exists and cannot be written.
    pub fn open(sink: Sink, format: Format) -> Result<AccessLog, SetupError> {
        sink.check()?;
        // The queue of lines has one part for each core, so that threads rarely wait for each
        // other.
        let shards = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(AccessLog {
            writer: LineWriter::start(sink, shards)?,
            format,
        })
    }

    pub(crate) fn write(&self, summary: &Summary<'_>) {
        // Each thread reuses one buffer to format its lines.
        thread_local!(static LINE: RefCell<Line> = RefCell::default());
        LINE.with_borrow_mut(|line| self.writer.write(line.format(summary, self.format)));
    }
}
