//! Passes log lines to one HTTP client that follows the agent's log. Logging must not wait for a
//! slow client, so lines go into a bounded queue. Lines that do not fit are dropped and counted,
//! and the client later gets a line that says how many it has missed.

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
    as_json: bool,
    queue: mpsc::Sender<Bytes>,
    dropped: Dropped,
}

impl Listener {
    pub fn new(level: Level, as_json: bool) -> (Listener, mpsc::Receiver<Bytes>) {
        let (queue, lines) = mpsc::channel(QUEUE_LINES_MAX);
        let listener = Listener {
            level,
            as_json,
            queue,
            dropped: Dropped::default(),
        };
        (listener, lines)
    }

    /// Sends the line if the reader's level includes it.
    pub fn send(&self, line: &Line) {
        if line.level <= self.level {
            self.dropped.send(line, |line| {
                self.queue.try_send(line.bytes(self.as_json)).is_ok()
            });
        }
    }
}

/// Counts the lines that a full queue dropped, and reports them before the next line that fits.
#[derive(Debug, Default)]
pub(super) struct Dropped {
    /// The number of dropped lines that the reader has not been told about.
    unreported: AtomicU64,
}

impl Dropped {
    /// Sends a line through `offer`, which returns whether the queue accepted it.
    pub fn send(&self, line: &Line, offer: impl Fn(&Line) -> bool) {
        let dropped_earlier = self.unreported.swap(0, Ordering::Relaxed);
        let mut still_unreported = 0;
        if dropped_earlier > 0 {
            let is_reported = offer(&Line::dropped(dropped_earlier));
            if !is_reported {
                still_unreported = dropped_earlier;
            }
        }
        let is_sent = offer(line);
        if !is_sent {
            still_unreported += 1;
        }
        if still_unreported > 0 {
            self.unreported
                .fetch_add(still_unreported, Ordering::Relaxed);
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
