//! One reader of the log over HTTP: a bounded queue, and a count of the lines that did not fit.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::sync::mpsc;
use tracing::Level;

use super::format::Line;

/// The number of lines queued for a slow reader: enough for a busy agent's burst, some tens of KiB.
const QUEUE_LINES_MAX: usize = 512;

#[derive(Debug)]
pub(super) struct Listener {
    pub level: Level,
    json: bool,
    queue: mpsc::Sender<Bytes>,
    dropped: Dropped,
}

impl Listener {
    pub fn new(level: Level, json: bool) -> (Listener, mpsc::Receiver<Bytes>) {
        let (queue, lines) = mpsc::channel(QUEUE_LINES_MAX);
        (
            Listener {
                level,
                json,
                queue,
                dropped: Dropped::default(),
            },
            lines,
        )
    }

    /// Sends the line if the reader's level includes it.
    pub fn send(&self, line: &Line) {
        if line.level <= self.level {
            self.dropped.send(line, |line| {
                self.queue.try_send(line.bytes(self.json)).is_ok()
            });
        }
    }
}

/// Counts the lines that a full queue dropped, and reports them before the next line that fits.
#[derive(Debug, Default)]
pub(super) struct Dropped(AtomicU64);

impl Dropped {
    /// Sends a line through `offer`, which returns whether the queue accepted it.
    pub fn send(&self, line: &Line, offer: impl Fn(&Line) -> bool) {
        let dropped = self.0.swap(0, Ordering::Relaxed);
        let mut missing = 0;
        if dropped > 0 {
            let is_reported = offer(&Line::dropped(dropped));
            if !is_reported {
                missing = dropped;
            }
        }
        let is_sent = offer(line);
        if !is_sent {
            missing += 1;
        }
        if missing > 0 {
            self.0.fetch_add(missing, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(message: &str) -> Line {
        Line::of(Level::INFO, "agent".into(), message.into())
    }

    #[test]
    fn a_slow_reader_is_reported_how_much_it_missed() {
        let (listener, mut lines) = Listener::new(Level::INFO, false);
        for _ in 0..QUEUE_LINES_MAX + 7 {
            listener.send(&line("x"));
        }
        lines.try_recv().unwrap();
        lines.try_recv().unwrap();
        listener.send(&line("last"));
        let mut read = Vec::new();
        while let Ok(line) = lines.try_recv() {
            read.push(String::from_utf8(line.to_vec()).unwrap());
        }
        assert_eq!(read.len(), QUEUE_LINES_MAX);
        assert!(
            read[QUEUE_LINES_MAX - 2].contains("dropped_count=7"),
            "{read:?}"
        );
        assert!(read[QUEUE_LINES_MAX - 1].ends_with("last\n"));
    }

    #[test]
    fn a_listener_gets_only_its_level_and_above() {
        let (listener, mut lines) = Listener::new(Level::WARN, false);
        listener.send(&line("info"));
        assert!(lines.try_recv().is_err());
    }
}
